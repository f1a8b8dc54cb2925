// Ask for a forecast whenever the question changes.
import { putPieces } from "./pieces.js";
import { postForEvents, sayInstead } from "./posts.js";

const form = document.getElementById("question");
let asking = null;

async function ask() {
  asking?.abort();
  const { signal } = (asking = new AbortController());
  const fields = new URLSearchParams(new FormData(form));
  history.replaceState(null, "", `?${fields.get("event")}=${encodeURIComponent(fields.get("node"))}`);
  sayInstead("", "The model is running…");
  document.getElementById("moves").replaceChildren();
  try {
    await postForEvents(location.pathname, fields, { pieces: putPieces }, signal);
  } catch (error) {
    if (!signal.aborted) sayInstead("There is no forecast:", `${error.message}.`);
  }
}

form.addEventListener("change", ask);
ask();
