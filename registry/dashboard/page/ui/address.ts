// Reads and builds the dashboard's URL: `#/VIEW?NAME=VALUE`. It holds all view state, so reload,
// Back and shared links work. Browsers never send the fragment, so service names stay out of proxy
// logs.
import { type Child, h } from "./dom.ts";

/** An undefined or empty value removes the parameter. */
export type Params = { readonly [name: string]: string | undefined };

export interface Address {
  /** A view's path; empty for the graph. */
  readonly path: string;
  readonly params: URLSearchParams;
}

export function currentAddress(): Address {
  const [, path = "", query = ""] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash) ?? [];
  return { path, params: new URLSearchParams(query) };
}

/** The `href` of a view. */
export function addressOf(path: string, params: Params = {}): string {
  const pairs = Object.entries(params).flatMap(([name, value]) => (value ? [[name, value]] : []));
  const query = String(new URLSearchParams(pairs)).replaceAll("%2F", "/");
  return `#/${path}${query === "" ? "" : `?${query}`}`;
}

/** The current address with these parameters changed. */
export function addressWith(changes: Params): string {
  const { path, params } = currentAddress();
  return addressOf(path, { ...Object.fromEntries(params), ...changes });
}

export const link = (href: string, ...children: readonly Child[]): HTMLAnchorElement =>
  h("a", { href }, ...children);

/**
 * Navigates to `href` synchronously. `replace` adds no history entry: use it while the user types.
 */
export function go(href: string, how: "push" | "replace" = "push"): void {
  if (href === (location.hash || "#/")) return;
  try {
    history[how === "push" ? "pushState" : "replaceState"](null, "", href);
  } catch {
    location.replace(href); // Safari limits the rate of these calls.
  }
  dispatchEvent(new HashChangeEvent("hashchange"));
}
