// Keep the plan in step with the form `source`, and carry it out. The button works only for the plan on show.
import { putPieces } from "./pieces.js";
import { postForEvents, sayInstead } from "./posts.js";

const PAUSE_MS = 700;
const byId = (id) => document.getElementById(id);
const form = byId("source");
const address = form.getAttribute("action");
let timer;
let planning = null;
export let isDeploying = false;

export function planAfter(delayMs) {
  if (isDeploying) return;
  planning?.abort();
  clearTimeout(timer);
  byId("deploy").classList.add("outdated");
  if (byId("go")) byId("go").disabled = true;
  timer = setTimeout(plan, delayMs);
}

async function plan() {
  const { signal } = (planning = new AbortController());
  const fields = new URLSearchParams(new FormData(form));
  try {
    await postForEvents(`${address}/plan`, fields, { pieces: putPieces }, signal);
  } catch (error) {
    if (signal.aborted) return;
    sayInstead("There is no plan:", `${error.message}.`);
    byId("plan").replaceChildren();
  }
  if (!signal.aborted) byId("deploy").classList.remove("outdated");
}

function lock(isLocked) {
  isDeploying = form.inert = isLocked;
}

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  if (isDeploying || !event.submitter) return;
  const fields = new URLSearchParams(new FormData(form, event.submitter));
  event.submitter.disabled = true;
  lock(true);
  try {
    await postForEvents(address, fields, { pieces: putPieces });
  } catch (error) {
    sayInstead("The outcome is not known:", `${error.message}. The overview shows what runs.`);
  } finally {
    lock(false);
  }
});

form.addEventListener("input", () => planAfter(PAUSE_MS));
// Enter in a field must not deploy.
form.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && event.target.matches("input, select")) event.preventDefault();
});
byId("deploy").addEventListener("click", ({ target }) => {
  if (target.id === "again") planAfter(0);
});
