// Builds the local replies of routes with a VirtualService `redirect` or `directResponse`.
import { unreachable } from "#agent/base/assert.ts";
import type { DirectAction, HeaderEdit, HttpRoute, RedirectAction } from "#agent/policy/routing.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { asTarget, replacePath, rooted } from "#agent/proxy/http/request/rewrite.ts";
import { fieldsOf, type LocalReply } from "#agent/proxy/http/request/traffic-plan.ts";

export function replyForAction(
  action: RedirectAction | DirectAction,
  route: HttpRoute,
  head: RequestHead,
  edits: readonly HeaderEdit[],
): LocalReply {
  const fields = fieldsOf(edits);
  const base = {
    is: "local_reply",
    flag: "-",
    details: "direct_response",
    status: action.status,
  } as const;
  switch (action.is) {
    case "direct":
      return {
        ...base,
        body: action.body,
        bytes: action.bytes === undefined ? undefined : decoded(action.bytes),
        fields,
      };
    case "redirect":
      return {
        ...base,
        body: "",
        fields: [...fields, ["location", locationOf(action, route, head)]],
      };
    default:
      return unreachable(action);
  }
}

const decoded = (base64: string): Uint8Array =>
  Uint8Array.from(atob(base64), (char) => char.charCodeAt(0));

function locationOf(action: RedirectAction, route: HttpRoute, head: RequestHead): string {
  const scheme = action.scheme ?? head.scheme;
  const authority = authorityOf(action, head, scheme);
  const path = pathOf(action, route, head);
  // The client named no host. Collapse leading slashes, because `//a/b` would mean host a.
  return authority === "" ? path.replace(/^\/+/, "/") : `${scheme}://${authority}${path}`;
}

/**
 * Keeps the request's query unless the route specifies one. A fragment in the route goes after the
 * query.
 */
function pathOf(
  { uri: given, prefixRewrite }: RedirectAction,
  { matches }: HttpRoute,
  head: RequestHead,
): string {
  const uri = prefixRewrite === undefined ? given : replacePath(prefixRewrite, matches, head.path);
  if (!uri) return asTarget(head.target);
  const [path = "", ...fragment] = uri.split("#");
  const hasQuery = path.includes("?") || head.queryStart === head.pathEnd;
  const target = asTarget(rooted(hasQuery ? path : `${path}?${head.query}`));
  return fragment.length === 0 ? target : `${target}#${asTarget(fragment.join("#"))}`;
}

const DEFAULT_PORTS: { readonly [scheme: string]: number } = { http: 80, https: 443 };

/**
 * If the route sets no port, keeps the request's port, except for the old scheme's default port
 * when the scheme changes.
 */
function authorityOf(action: RedirectAction, head: RequestHead, scheme: string): string {
  const { authority = head.authority, port } = action;
  const bare = authority.replace(/:\d+$/, "");
  if (port === undefined) {
    const isOldDefault =
      scheme !== head.scheme && authority === `${bare}:${DEFAULT_PORTS[head.scheme]}`;
    return isOldDefault && action.authority === undefined ? bare : authority;
  }
  return typeof port !== "number" || DEFAULT_PORTS[scheme] === port ? bare : `${bare}:${port}`;
}
