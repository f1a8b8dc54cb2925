// Post a form whose answer is a stream of events, as `stream.py` writes them.

/** Await `handlers[NAME](data)` for each event. Rejects with a message for the user. */
export async function postForEvents(address, fields, handlers, signal) {
  const broken = (error) => {
    throw signal?.aborted ? error : new Error("the connection to the manager broke");
  };
  const answer = await fetch(address, { method: "POST", body: fields, signal }).catch(broken);
  if (!answer.ok) throw await refusalOf(answer);
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await reader.read().catch(broken);
    if (done) broken();
    const events = (rest + value).split("\n\n");
    rest = events.pop();
    for (const event of events) {
      const [name, data] = event.split("\n").map((line) => line.slice(line.indexOf(" ") + 1));
      if (name === "end") return;
      if (name === "refused") throw new Error(JSON.parse(data));
      await handlers[name]?.(JSON.parse(data));
    }
  }
}

/** Return the error that an answer with a bad status stands for. */
export async function refusalOf(answer) {
  const said = await answer.json().catch(() => ({}));
  return new Error(said.message ?? `the manager answered with status ${answer.status}`);
}

/** Put a sentence in place of the page's answer. */
export function sayInstead(first, second) {
  const heading = Object.assign(document.createElement("h1"), { className: "say" });
  heading.append(`${first} `, Object.assign(document.createElement("span"), { textContent: second }));
  document.getElementById("answer").replaceChildren(heading);
}
