// The login form: the mesh's OpenID provider, or an operator token. The token is sent once, in
// exchange for an HttpOnly cookie.

import { providerName, visitProvider } from "./provider-login.ts";
import { actionButton, h, setText } from "./ui/dom.ts";
import { logIn, type Session } from "./ui/server.ts";

export function loginForm(onSession: (session: Session) => void, reason?: string): HTMLElement {
  const token = h("input", {
    id: "token",
    type: "password",
    autocomplete: "off",
    spellcheck: "false",
    required: true,
    "aria-describedby": "login-error",
  });
  const message = h("p", { id: "login-error", class: "login-error", role: "alert" }, reason);
  const button = h("button", { type: "submit", class: "primary" }, "Log in");
  const label = h("label", { for: "token" }, "Operator token");
  const form = h(
    "form",
    { class: "login" },
    h("img", { src: "/dashboard/icon.svg", alt: "", width: 48, height: 48 }),
    h("h1", {}, "Ironmesh"),
    h("p", { class: "notes" }, "Your services' traffic, health and encryption."),
    label,
    token,
    button,
    message,
    h(
      "p",
      { class: "notes" },
      "The first token is on the server, in ",
      h("code", {}, "operator-token"),
      " of its state directory.",
    ),
  );
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    button.disabled = true;
    logIn(token.value).then(
      (result) => {
        button.disabled = false;
        if (typeof result !== "string") onSession(result);
        else {
          setText(message, result);
          token.select();
        }
      },
      () => {
        button.disabled = false;
        setText(message, "the server is not responding");
      },
    );
  });
  queueMicrotask(() => token.focus());
  providerName().then(
    (name) => {
      if (name === undefined) return;
      label.before(providerButton(name, message));
      setText(label, "Or with an operator token");
      button.className = "primary second";
    },
    () => undefined, // the token form remains usable
  );
  return h("main", { class: "door" }, form);
}

function providerButton(name: string, message: HTMLElement): HTMLElement {
  const visit = (): void => {
    visitProvider().then(
      (refusal) => setText(message, refusal ?? ""),
      () => setText(message, "the server is not responding"),
    );
  };
  return actionButton({ id: "provider", class: "primary" }, visit, `Log in at ${name}`);
}
