// UI parts shared by the views of hosts, policies, certificates and changes.
import type { Author, NamesPage, ResourceName } from "#agent/api/operator/page-views.ts";
import { addressOf, currentAddress, link } from "./address.ts";
import { actionButton, type Child, h, setText } from "./dom.ts";
import { agoText, timeText } from "./format.ts";
import { get } from "./server.ts";
import { loadedView, type Source, type View } from "./view.ts";

/** Limit on the links in a list. The rest is only counted. */
const LINKS_MAX = 200;

/** The path of a view's data. Empty values are left out. */
export const dataUrl = (route: string, query: Record<string, string | null> = {}): string => {
  const pairs = Object.entries(query).flatMap(([name, value]) => (value ? [[name, value]] : []));
  return `/dashboard/views/${route}?${new URLSearchParams(pairs)}`;
};

/**
 * Fetches the mesh's names. On failure the lists are empty, because the search and the form work
 * without them.
 */
export async function knownNames(closed?: AbortSignal): Promise<NamesPage> {
  const page = await get<NamesPage>(dataUrl("names"), closed);
  return typeof page === "string" ? { names: [], hosts: [], resources: [] } : page;
}

/** Shows `detail` if the address has the parameter `key`, and otherwise `list`. Only the visible one loads data. */
export function listOrDetail<List extends object, Detail extends object>(
  key: string,
  list: Source<List>,
  detail: Source<Detail>,
  closed: AbortSignal,
): View {
  const listed = loadedView(
    { ...list, url: (p) => (p.has(key) ? undefined : list.url(p)) },
    closed,
  );
  let rendered: readonly Child[] = [];
  const detailed = loadedView<Detail>(
    {
      ...detail,
      url: (params) => (params.has(key) ? detail.url(params) : undefined),
      // Reuse unchanged parts, so that a refresh preserves focus and selection.
      show: (data, params) => {
        rendered = detail.show(data, params).map((now, i) => {
          const before = rendered[i];
          return now instanceof Node && before instanceof Node && now.isEqualNode(before)
            ? before
            : now;
        });
        return rendered;
      },
    },
    closed,
  );
  const element = h("div", { class: "records", tabindex: -1 }, listed.element, detailed.element);
  let last: string | null | undefined;
  const showParams = (params: URLSearchParams): void => {
    [listed.element.hidden, detailed.element.hidden] = [params.has(key), !params.has(key)];
    listed.showParams(params);
    detailed.showParams(params);
    // The link that had the focus is gone.
    if (last !== undefined && last !== params.get(key)) {
      element.focus({ preventScroll: true });
      element.parentElement?.scrollTo(0, 0);
    }
    last = params.get(key);
  };
  return { element, showParams };
}

export const backLink = (path: string, text: string): HTMLElement =>
  h("p", {}, link(addressOf(path), `← ${text}`));

/** Renders the parts in backquotes as code. */
export const withCode = (text: string): Child[] =>
  text.split("`").map((part, i) => (i % 2 === 0 ? part : h("code", {}, part)));

/** A list of notes. Undefined if all texts are empty. */
export const remarks = (texts: readonly (string | undefined)[], health = "idle"): Child => {
  const items = texts.flatMap((text) => (text ? h("li", {}, ...withCode(text)) : []));
  return items.length === 0
    ? undefined
    : h("ul", { class: "remarks", "data-health": health }, ...items);
};

export const badge = (text: string, health: string): HTMLElement =>
  h("span", { class: "mark", "data-health": health }, text);

export const stateLabel = (text: string, health: string): HTMLElement =>
  h("span", { class: "state", "data-health": health }, text);

/** A cell with a second, muted line. */
export const twoLines = (first: Child, ...second: readonly Child[]): HTMLElement =>
  h(
    "span",
    { class: "lines" },
    h("span", {}, first),
    second.some(Boolean) ? h("small", {}, ...second) : undefined,
  );

/** A time relative to the server's clock. The exact time is in the tooltip. */
export function when(atMs: number, nowMs: number): HTMLElement {
  const text =
    atMs > nowMs ? `in ${agoText(nowMs, atMs).replace(/ ago$/, "")}` : agoText(atMs, nowMs);
  return h("time", { datetime: new Date(atMs).toISOString(), title: timeText(atMs) }, text);
}

/** Terms without a value are left out. */
export const facts = (terms: { readonly [term: string]: Child }): HTMLElement =>
  h(
    "dl",
    { class: "facts" },
    ...Object.entries(terms).map(([term, value]) =>
      value ? h("div", {}, h("dt", {}, term), h("dd", {}, value)) : undefined,
    ),
  );

/** A list of links. Undefined if there are no items. */
export function links<T>(items: readonly T[], linkOf: (item: T) => Child): Child {
  if (items.length === 0) return undefined;
  const more =
    items.length > LINKS_MAX ? h("li", {}, `and ${items.length - LINKS_MAX} more`) : undefined;
  return h(
    "ul",
    { class: "links" },
    ...items.slice(0, LINKS_MAX).map((one) => h("li", {}, linkOf(one))),
    more,
  );
}

/** Undefined: the graph's node is no service. */
export const serviceHostOf = (nodeId: string): string | undefined =>
  /^service\/(.*)/s.exec(nodeId)?.[1];

/** A service's page. For another node, the graph around it. Both keep the time window. */
export function nodeAddress(nodeId: string): string {
  const host = serviceHostOf(nodeId);
  const window = currentAddress().params.get("window") ?? undefined;
  return host ? addressOf("services", { host, window }) : addressOf("", { focus: nodeId, window });
}

export const hostLink = (name: string): HTMLAnchorElement =>
  link(addressOf("hosts", { name }), name);

export const resourceLink = (
  { kind, namespace, name }: ResourceName,
  text?: string,
): HTMLAnchorElement =>
  link(
    addressOf("policies", { resource: `${kind}/${namespace}/${name}` }),
    text ?? `${kind} ${namespace}/${name}`,
  );

/** A link to a resource. `qualifiedName` is `NAMESPACE/NAME`. */
export const namedResourceLink = (kind: string, qualifiedName: string): HTMLElement =>
  link(addressOf("policies", { resource: `${kind}/${qualifiedName}` }), qualifiedName);

export const changeLink = (
  { version }: Pick<Author, "version">,
  text: Child = `version ${version}`,
) => link(addressOf("changes", { version: String(version) }), text);

/** A block of text with a button that copies it. Without access to the clipboard, the button selects the text. */
export function copyable(text: string, label: string): HTMLElement {
  const code = h("pre", { tabindex: 0, role: "group", "aria-label": label }, h("code", {}, text));
  const copy = (): Promise<void> =>
    navigator.clipboard.writeText(text).then(
      () => setText(button, "Copied"),
      () => getSelection()?.selectAllChildren(code),
    );
  const button = actionButton(
    { class: "quiet-button", "aria-live": "polite" },
    () => void copy(),
    "Copy",
  );
  return h("div", { class: "copyable" }, code, button);
}
