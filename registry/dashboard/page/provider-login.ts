// OpenID Connect login in the dashboard. The tab stores the login's handle while the browser visits
// the provider. So a callback for a login that another tab or user started is rejected.
import { h } from "./ui/dom.ts";
import { post, type Session } from "./ui/server.ts";

/**
 * Copied from agent/api/operator/oidc.ts, because the dashboard shares only types with the server.
 */
const CALLBACK_PATH = "/dashboard/oidc/callback";
const CLI_STATE_PREFIX = "cli.";
const HANDLE_KEY = "ironmesh-login";
const ADDRESS_KEY = "ironmesh-address";

/** The provider's host name. Undefined: the mesh has none. */
export async function providerName(): Promise<string | undefined> {
  const response = await fetch("/dashboard/oidc");
  return response.ok ? ((await response.json()) as { readonly name?: string }).name : undefined;
}

/**
 * Navigates to the provider's login page. Resolves with the server's error message, if there is
 * one.
 */
export async function visitProvider(): Promise<string | undefined> {
  const started = await post<{ handle: string; url: string }>("/dashboard/oidc/start", {});
  if (typeof started === "string") return started;
  sessionStorage.setItem(HANDLE_KEY, started.handle);
  sessionStorage.setItem(ADDRESS_KEY, location.hash);
  location.assign(started.url);
  return undefined;
}

/**
 * Returns the provider's callback URL and restores the address from before the login. Undefined:
 * this page load is no callback.
 */
export function takeCallbackUrl(): URL | undefined {
  if (location.pathname !== CALLBACK_PATH) return undefined;
  const callbackUrl = new URL(location.href);
  history.replaceState(null, "", `/dashboard/${sessionStorage.getItem(ADDRESS_KEY) ?? ""}`);
  sessionStorage.removeItem(ADDRESS_KEY);
  return callbackUrl;
}

export const isForCli = (callbackUrl: URL): boolean =>
  callbackUrl.searchParams.get("state")?.startsWith(CLI_STATE_PREFIX) === true;

/** Resolves with the session, or with an error message. */
export function finishLogin(callbackUrl: URL): Promise<Session | string> {
  const handle = sessionStorage.getItem(HANDLE_KEY);
  sessionStorage.removeItem(HANDLE_KEY);
  if (handle === null)
    return Promise.resolve("That login was not started in this tab: log in again.");
  return post<Session>("/dashboard/oidc/finish", { handle, redirectUrl: callbackUrl.href });
}

/** The page that shows the callback URL for pasting into `meshctl auth login`. */
export function pasteCard(callbackUrl: URL): HTMLElement {
  const text = h("input", { id: "answer", readonly: true, value: callbackUrl.href });
  const copy = h("button", { type: "button", class: "primary" }, "Copy");
  text.addEventListener("focus", () => text.select());
  copy.addEventListener("click", () => {
    navigator.clipboard.writeText(callbackUrl.href).then(
      () => copy.replaceChildren("Copied"),
      () => text.focus(),
    );
  });
  return h(
    "main",
    { class: "door" },
    h(
      "div",
      { class: "login" },
      h("img", { src: "/dashboard/icon.svg", alt: "", width: 48, height: 48 }),
      h("h1", {}, "Back to your terminal"),
      h("label", { for: "answer" }, "Paste this into meshctl auth login"),
      text,
      copy,
      h(
        "p",
        { class: "login-error" },
        "This text logs a terminal in as you. If you did not run meshctl auth login yourself, close this tab and do not share the text.",
      ),
    ),
  );
}
