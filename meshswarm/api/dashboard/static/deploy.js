// The editor of the page Deploy. Its text stays in this tab until it is deployed, or the user logs out.
import { isDeploying, planAfter } from "./planning.js";

const DRAFT = "draft";
const byId = (id) => document.getElementById(id);
const form = byId("source");

function numberLines() {
  byId("numbers").textContent = byId("file").value.split("\n").map((_, index) => index + 1).join("\n");
}

function noteEdit() {
  numberLines();
  sessionStorage.setItem(DRAFT, new URLSearchParams(new FormData(form)));
}

async function take(file) {
  if (!file || isDeploying) return;
  byId("file").value = await file.text();
  byId("chosen").value = ""; // so that the same file can be chosen again
  planAfter(0);
  noteEdit();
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
  else noteEdit();
});
document.addEventListener("pieces", () => {
  if (byId("done") && isDeploying) sessionStorage.removeItem(DRAFT);
});
byId("deploy").addEventListener("click", ({ target }) => {
  if (target.id === "choose") byId("chosen").click();
  else if (target.dataset.line) showLine(Number(target.dataset.line));
});
byId("deploy").addEventListener("dragover", (event) => event.preventDefault());
byId("deploy").addEventListener("drop", (event) => {
  if (!event.dataTransfer.files.length) return;
  event.preventDefault();
  take(event.dataTransfer.files[0]);
});
byId("file").addEventListener("scroll", ({ target }) => { byId("numbers").scrollTop = target.scrollTop; });
for (const [name, value] of new URLSearchParams(sessionStorage.getItem(DRAFT) ?? "")) form.elements[name].value ||= value;
if (form.elements.variables.value) form.querySelector("details").open = true;
numberLines();
if (byId("file").value) planAfter(0);
