// Connect xterm.js to a command in a task. See `terminal.py`.
import { postForEvents, refusalOf } from "./posts.js";

const PIECE_BYTES = 65536;
const byId = (id) => document.getElementById(id);
const place = byId("terminal");

// xterm.js writes <style> elements and style attributes, which the content policy forbids.
// The policy does allow the same rules through the CSS object model, so they are led there.
const createElement = document.createElement.bind(document);
document.createElement = (name, options) => {
  if (name !== "style") return createElement(name, options);
  const sheet = new CSSStyleSheet();
  document.adoptedStyleSheets.push(sheet);
  const set = (rules) => sheet.replaceSync(rules);
  return Object.defineProperty(createElement("template"), "textContent", { set });
};
HTMLSpanElement.prototype.setAttribute = function (name, value) {
  if (name === "style") this.style.cssText = value;
  else Element.prototype.setAttribute.call(this, name, value);
};

const { Terminal } = await import(`./packages/${place.dataset.xterm}/xterm.js`);
const { FitAddon } = await import(`./packages/${place.dataset.fit}/addon-fit.js`);

const looks = getComputedStyle(byId("screen"));
const terminal = new Terminal({
  fontFamily: looks.fontFamily,
  fontSize: 13,
  scrollback: 5000,
  theme: { background: looks.backgroundColor, foreground: looks.color },
});
const fit = new FitAddon();
terminal.loadAddon(fit);
terminal.open(place);
fit.fit();
new ResizeObserver(() => fit.fit()).observe(place);

// The command gets Tab and Esc, so a keyboard needs another way out.
terminal.attachCustomKeyEventHandler((event) => !(event.key === "Tab" && event.shiftKey));

let address = null;
let typed = [];
let isResized = false;
let isSending = false;
const size = () => new URLSearchParams({ rows: terminal.rows, columns: terminal.cols });

/** Send what waits, one request at a time, so that keys keep their order. */
async function send() {
  if (isSending) return;
  isSending = true;
  while (address && (typed.length || isResized)) {
    const body = new Uint8Array(typed.splice(0, PIECE_BYTES));
    const query = isResized ? `?${size()}` : "";
    isResized = false;
    try {
      const answer = await fetch(address + query, { method: "POST", body });
      if (!answer.ok) throw await refusalOf(answer);
    } catch (error) {
      typed = []; // the rest of a line could mean something else
      if (address) byId("state").textContent = `Some keys were not sent: ${error.message}.`;
    }
  }
  isSending = false;
}

function type(bytes) {
  for (const byte of bytes) typed.push(byte);
  send();
}

terminal.onData((text) => type(new TextEncoder().encode(text)));
terminal.onBinary((text) => type(bytesOf(text)));
terminal.onResize(() => {
  isResized = true;
  send();
});

function bytesOf(text) {
  return Uint8Array.from(text, (character) => character.charCodeAt(0));
}

async function run() {
  const [form, state] = [byId("run"), byId("state")];
  form.hidden = true;
  state.textContent = "Connecting…";
  typed = [];
  try {
    await postForEvents(`${location.pathname}?${size()}`, new URLSearchParams(new FormData(form)), {
      opened(key) {
        address = `${location.pathname}/${key}`;
        state.textContent = "The command ends when you close this page. Shift+Tab leaves the terminal.";
        terminal.focus();
        send();
      },
      // Waiting for the terminal slows a command that writes faster than it can be drawn.
      output: (data) => new Promise((drawn) => terminal.write(bytesOf(atob(data)), drawn)),
      exit(code) {
        state.textContent = `The command ended with exit code ${code}.`;
      },
    });
  } catch (error) {
    state.textContent = `The terminal is closed: ${error.message}.`;
  }
  address = null;
  form.hidden = false;
}

byId("run").addEventListener("submit", (event) => {
  event.preventDefault();
  run();
});
run();
