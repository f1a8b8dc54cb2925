// The form of the page Variables: a click on a name chooses it.
import { planAfter } from "./planning.js";

const { name, action, value } = document.getElementById("source").elements;
const names = document.getElementById("names");

names.addEventListener("click", ({ target }) => {
  if (!target.matches("button")) return;
  name.value = target.value;
  names.open = false; // on a phone, the plan follows below the list
  value.focus();
  planAfter(0);
});
action.addEventListener("input", () => { value.disabled = action.value !== "set"; });
