// What all pages do: stay current, count ages, post buttons, and listen to keys.
import { putPieces } from "./pieces.js";

const SILENCE_MS = 5000;
const TOAST_MS = 8000;
const byId = (id) => document.getElementById(id);

// --- Ages: <time data-at="MS"> counts on by the manager's clock ---

let clockOffset = Number(document.body.dataset.now) - Date.now();
const UNITS = [[86400, "d", "day"], [3600, "h", "hour"], [60, "min", "minute"], [1, "s", "second"]];

function age(seconds, inWords) {
  const [size, short, word] = UNITS.find(([size]) => seconds >= size) ?? UNITS.at(-1);
  const count = Math.floor(seconds / size);
  return `${count}\u00a0${inWords ? word + (count === 1 ? "" : "s") : short}`;
}

function countAges() {
  for (const time of document.querySelectorAll("time[data-at]")) {
    const seconds = Math.max(0, (Date.now() + clockOffset - time.dataset.at) / 1000);
    const text = age(seconds, "words" in time.dataset);
    if (time.textContent !== text) time.textContent = text;
    time.classList.toggle("fresh", seconds < 60);
    time.title ||= new Date(Number(time.dataset.at)).toISOString();
  }
}

// --- The stream of the page ---

let source = null;
let heardAt = Date.now();
let askedAt = Date.now();
let listensSince = Date.now();
const title = document.title;

function listen() {
  source?.close();
  source = null;
  // A browser opens only six connections to a host, so hidden tabs give theirs back.
  if (!document.body.dataset.live || document.hidden) return;
  askedAt = Date.now();
  source = new EventSource(document.body.dataset.live);
  const on = (name, handle) => source.addEventListener(name, (event) => {
    heardAt = Date.now();
    handle(JSON.parse(event.data));
    showConnection();
  });
  on("pieces", putPieces);
  on("manager", (name) => {
    for (const place of document.querySelectorAll("[data-manager]")) place.textContent = name;
  });
  on("beat", (now) => { clockOffset = now - Date.now(); });
  source.onerror = async ({ target }) => {
    if (target.readyState !== EventSource.CLOSED) return;
    // The manager refused the stream. If the login has ended, the page says so.
    const answer = await fetch(location.href, { method: "HEAD" }).catch(() => null);
    if (!answer?.redirected && ![401, 403].includes(answer?.status)) return;
    const typed = [...document.querySelectorAll("[data-draft] textarea")].some((field) => field.value);
    if (typed) toast("Your login has ended. Log in again in another tab; your text stays here.", true);
    else location.reload();
  };
}

function showConnection() {
  const isStale = source !== null && Date.now() - Math.max(heardAt, listensSince) > SILENCE_MS;
  document.body.classList.toggle("stale", isStale);
  byId("stale").hidden = !isStale;
  const flag = isStale ? "Not connected" : byId("flag").textContent;
  document.title = flag ? `${flag} · ${title}` : title;
  if (!isStale) return;
  byId("stale").querySelector("time").textContent = age((Date.now() - heardAt) / 1000, true);
  byId("heard").textContent = `${new Date(heardAt).toISOString().slice(11, 19)} UTC`;
  if (Date.now() - askedAt > SILENCE_MS) listen();
}

document.addEventListener("visibilitychange", () => {
  listensSince = Date.now();
  listen();
});
document.addEventListener("pieces", countAges);
setInterval(() => { countAges(); showConnection(); }, 1000);
countAges();
listen();

// --- Buttons: a form of the class `act` is posted in the background ---
// The answer is HTML with pieces, or JSON with a `message` to show or a `location` to go to.

let toastTimer;

export function toast(message, isError = false) {
  Object.assign(byId("toast"), { textContent: message, hidden: false, className: isError ? "down" : "" });
  clearTimeout(toastTimer);
  if (!isError) toastTimer = setTimeout(() => { byId("toast").hidden = true; }, TOAST_MS);
}

/** Ask the form's question. Resolves to whether the user agrees; `fields` gets the chosen number. */
function confirmed(form, button, fields) {
  const dialog = byId("sure");
  const input = dialog.querySelector("input");
  const { question, number, ifNone, ifSeveral } = form.dataset;
  const [, asked, harm] = question.match(/^(.*?(?:\?(?= )|$)) ?(.*)$/s);
  const needsCare = !number && !button.matches(".go");
  const command = button.dataset.cli ?? "";
  byId("sure-question").textContent = asked;
  dialog.querySelector(".go").textContent = button.textContent;
  input.hidden = input.disabled = !number;
  input.value = number ? fields.get(number) : "";
  input.oninput = () => {
    if (number) fields.set(number, input.value);
    const warning = input.valueAsNumber > 1 ? ifSeveral : input.valueAsNumber === 0 ? ifNone : "";
    dialog.querySelector(".note").textContent = [harm, warning].filter(Boolean).join(" ");
    dialog.classList.toggle("harmful", needsCare || Boolean(warning));
    dialog.querySelector("pre").textContent = number ? command.replace(/\d+$/, input.value) : command;
  };
  input.oninput();
  dialog.returnValue = "";
  dialog.showModal();
  if (needsCare) dialog.querySelector("[value=no]").focus();
  return new Promise((resolve) => { dialog.onclose = () => resolve(dialog.returnValue === "yes"); });
}

async function post(address, fields) {
  const answer = await fetch(address, { method: "POST", body: fields });
  const type = answer.headers.get("Content-Type") ?? "";
  if (type.startsWith("text/html")) return putPieces(await answer.text());
  const said = type.startsWith("application/json") ? await answer.json() : {};
  if (!answer.ok) toast(said.message ?? `The manager answered with status ${answer.status}.`, true);
  else if (said.location) location.assign(said.location);
  else if (said.message) toast(said.message);
}

document.addEventListener("submit", async (event) => {
  const { target: form, submitter: button } = event;
  if (form.matches("[action='/ui/logout']")) sessionStorage.clear(); // a draft may have passwords
  if (!form.matches(".act")) return;
  event.preventDefault();
  if (form.ariaBusy === "true") return;
  // An update may change the form while the question is open, so read it first.
  const address = button?.getAttribute("formaction") ?? form.getAttribute("action");
  const fields = new URLSearchParams(new FormData(form, button));
  if (form.dataset.question && !(await confirmed(form, button, fields))) return;
  byId("toast").hidden = true;
  form.ariaBusy = "true";
  try {
    await post(address, fields);
  } catch {
    toast("The manager did not answer. The change may have been made or not.", true);
  } finally {
    form.ariaBusy = null;
  }
});

function showCommand() {
  const button = document.querySelector("[data-cli]:hover") ?? document.querySelector("[data-cli]:focus");
  Object.assign(byId("command"), { hidden: !button, textContent: button?.dataset.cli ?? "" });
}
for (const name of ["pointerover", "focusin", "focusout", "pieces"]) document.addEventListener(name, showCommand);
byId("toast").onclick = () => { byId("toast").hidden = true; };

// --- Search: a page whose stream knows `q` filters as one types ---

let searchTimer;

function search() {
  const live = new URL(document.body.dataset.live || "/", location);
  if (!live.searchParams.has("q")) return;
  const here = new URL(location);
  for (const address of [live, here]) address.searchParams.delete("page");
  live.searchParams.set("q", byId("q").value);
  if (byId("q").value) here.searchParams.set("q", byId("q").value);
  else here.searchParams.delete("q");
  history.replaceState(null, "", here);
  document.body.dataset.live = live.pathname + live.search;
  listen();
}

byId("q")?.addEventListener("input", () => {
  clearTimeout(searchTimer);
  searchTimer = setTimeout(search, 150);
});

// --- Keys ---

function step(by) {
  const rows = [...document.querySelectorAll("main a[data-row], .listed:not(:has(~ #services)) .name a")];
  const at = rows.findIndex((row) => row.closest("tr, li").contains(document.activeElement));
  rows[Math.max(0, Math.min(rows.length - 1, at + by))]?.focus();
}

const KEYS = {
  "/": () => byId("q")?.focus(),
  "?": () => byId("keys").showModal(),
  j: () => step(1),
  k: () => step(-1),
};
document.querySelectorAll(".top nav a").forEach((link, index) => { KEYS[index + 1] = () => link.click(); });
byId("show-keys")?.addEventListener("click", KEYS["?"]);

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
  if (event.key === "Escape") {
    byId("toast").hidden = true;
    if (event.target !== byId("q")) return;
    event.target.value = "";
    event.target.blur();
    search();
  } else if (Object.hasOwn(KEYS, event.key) && !event.target.closest("input, textarea, select")) {
    event.preventDefault();
    KEYS[event.key]();
  }
});
