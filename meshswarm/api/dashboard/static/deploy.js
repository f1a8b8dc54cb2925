// Keep the plan in step with the file, and deploy it. The button works only for the plan on show.
import { putPieces } from "./pieces.js";
import { postForEvents, sayInstead } from "./posts.js";

const PAUSE_MS = 700;
const byId = (id) => document.getElementById(id);
const form = byId("deploy");
let timer;
let planning = null;
let isDeploying = false;

function numberLines() {
  byId("numbers").textContent = byId("file").value.split("\n").map((_, index) => index + 1).join("\n");
}

function planAfter(delayMs) {
  if (isDeploying) return;
  numberLines();
  planning?.abort();
  clearTimeout(timer);
  form.classList.add("outdated");
  if (byId("go")) byId("go").disabled = true;
  timer = setTimeout(plan, delayMs);
}

async function plan() {
  const { signal } = (planning = new AbortController());
  const fields = new URLSearchParams(new FormData(form));
  try {
    await postForEvents("/ui/deploy/plan", fields, { pieces: putPieces }, signal);
  } catch (error) {
    if (signal.aborted) return;
    sayInstead("There is no plan:", `${error.message}.`);
    byId("plan").replaceChildren();
  }
  if (!signal.aborted) form.classList.remove("outdated");
}

function lock(isLocked) {
  isDeploying = isLocked;
  for (const field of form.querySelectorAll("textarea, input")) field.readOnly = isLocked;
}

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  if (isDeploying || !event.submitter) return;
  const fields = new URLSearchParams(new FormData(form, event.submitter));
  event.submitter.disabled = true;
  lock(true);
  try {
    await postForEvents("/ui/deploy", fields, { pieces: putPieces });
  } catch (error) {
    sayInstead("The outcome is not known:", `${error.message}. The overview shows what runs.`);
  } finally {
    lock(false);
  }
});

async function take(file) {
  if (!file || isDeploying) return;
  byId("file").value = await file.text();
  byId("chosen").value = ""; // so that the same file can be chosen again
  planAfter(0);
}

function showLine(number) {
  const file = byId("file");
  const lines = file.value.split("\n");
  const start = lines.slice(0, number - 1).reduce((sum, line) => sum + line.length + 1, 0);
  file.focus();
  file.setSelectionRange(start, start + (lines[number - 1] ?? "").length);
  file.scrollTop = (number - 4) * parseFloat(getComputedStyle(file).lineHeight);
}

form.addEventListener("input", ({ target }) => {
  if (target === byId("chosen")) take(target.files[0]);
  else planAfter(PAUSE_MS);
});
form.addEventListener("click", ({ target }) => {
  if (target.id === "choose") byId("chosen").click();
  else if (target.id === "again") planAfter(0);
  else if (target.dataset.line) showLine(Number(target.dataset.line));
});
// Enter in the stack's name must not deploy.
form.elements.name.addEventListener("keydown", (event) => {
  if (event.key === "Enter") event.preventDefault();
});
form.addEventListener("dragover", (event) => event.preventDefault());
form.addEventListener("drop", (event) => {
  if (!event.dataTransfer.files.length) return;
  event.preventDefault();
  take(event.dataTransfer.files[0]);
});
byId("file").addEventListener("scroll", ({ target }) => { byId("numbers").scrollTop = target.scrollTop; });
numberLines();
if (byId("file").value) planAfter(0);
