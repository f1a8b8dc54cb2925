// The pages before a login: register a passkey with an invitation, or log in with one.

const RETRIES = 5;
const PAUSE_MS = 2000;
const button = document.querySelector("button");
const invitation = location.hash.slice(1);

const TROUBLES = {
  NotAllowedError: "The browser has stopped, or no passkey was chosen. Try again.",
  InvalidStateError: "This device has your passkey already, so you can log in.",
  SecurityError: "This browser allows no passkey here. Passkeys need a trusted certificate.",
};

function show(error) {
  const text = TROUBLES[error.name] ?? error.message.replace(/([^.])$/, "$1.");
  document.getElementById("trouble").textContent = text.charAt(0).toUpperCase() + text.slice(1);
}

/** Post one step. Any manager can take it, so it is repeated while none answers. */
async function post(step, fields) {
  for (let left = RETRIES; ; left -= 1) {
    const answer = await fetch(`/passkey/${step}`, { method: "POST", body: JSON.stringify(fields) }).catch(() => null);
    const said = await answer?.json().catch(() => null);
    if (answer?.ok && said) return said;
    if (!left || (answer && answer.status < 502)) throw new Error(said?.message ?? "No manager answers. Try again.");
    await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
  }
}

// Browsers from before 2025 cannot convert WebAuthn's JSON themselves.
const toBytes = (text) => Uint8Array.from(atob(text.replaceAll("-", "+").replaceAll("_", "/")), (x) => x.charCodeAt(0));
const toText = (bytes) => btoa(String.fromCharCode(...new Uint8Array(bytes))).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
const withId = (item) => ({ ...item, id: toBytes(item.id) });

function answerOf({ id, type, response }, ...parts) {
  return { id, rawId: id, type, response: Object.fromEntries(parts.map((part) => [part, toText(response[part])])) };
}

async function register() {
  const { challenge, options } = await post("register/begin", { invitation });
  const made = await navigator.credentials.create({
    publicKey: {
      ...options,
      challenge: toBytes(options.challenge),
      user: withId(options.user),
      excludeCredentials: options.excludeCredentials?.map(withId),
    },
  });
  await post("register", { invitation, challenge, answer: answerOf(made, "clientDataJSON", "attestationObject") });
  location.replace("/ui/");
}

async function logIn() {
  const { challenge, options } = await post("login/begin", {});
  const used = await navigator.credentials.get({ publicKey: { ...options, challenge: toBytes(options.challenge) } });
  await post("login", { challenge, answer: answerOf(used, "clientDataJSON", "authenticatorData", "signature") });
  location.reload();
}

async function prepare() {
  if (!window.PublicKeyCredential) throw new Error("This browser has no passkeys. Open the link in your usual browser.");
  if (button.id === "register") {
    const { options } = await post("register/begin", { invitation });
    document.querySelector("h1").textContent = `You are invited as ${options.user.name}`;
  }
  button.disabled = false;
}

button.addEventListener("click", () => {
  button.disabled = true;
  show({ message: "" });
  (button.id === "register" ? register() : logIn()).catch((error) => {
    show(error);
    button.disabled = false;
  });
});
// A second invitation that is pasted into this tab changes only the part after `#`.
window.addEventListener("hashchange", () => location.reload());
prepare().catch((error) => {
  document.getElementById("what").hidden = button.hidden = true;
  show(error);
});
