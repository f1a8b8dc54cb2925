// Fill the box of logs, in the order of time. The box follows new lines while it shows its end.
const MAX_LINES = 1000;

let box = null;
let source = null;

function element(name, text) {
  return Object.assign(document.createElement(name), { textContent: text });
}

function add(lines) {
  const isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 8;
  for (const [at, replica, text, kind] of lines) {
    const line = Object.assign(document.createElement("div"), { className: `log-${kind}`, at });
    const time = new Date(at).toISOString();
    line.append(element("span", time.slice(11)), element("span", replica), element("samp", text));
    line.firstChild.title = time;
    let before = box.lastChild;
    while (before && before.at > at) before = before.previousSibling;
    box.insertBefore(line, before ? before.nextSibling : box.firstChild);
  }
  while (box.childNodes.length > MAX_LINES) box.firstChild.remove();
  if (isAtEnd) box.scrollTop = box.scrollHeight;
}

function follow() {
  const wanted = document.hidden ? null : document.getElementById("log");
  if (wanted === box && source?.readyState !== EventSource.CLOSED) return;
  source?.close();
  source = null;
  box = wanted;
  if (!box) return;
  source = new EventSource(box.dataset.source);
  source.onopen = () => box.replaceChildren(); // each stream begins with the last lines
  source.addEventListener("lines", (event) => add(JSON.parse(event.data)));
}

document.addEventListener("pieces", follow);
document.addEventListener("visibilitychange", follow);
follow();
