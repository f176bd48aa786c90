// Prepares a request for the rules of BodyLimit, Compression, ErrorPage and OIDCAuthentication.
import type { RequestView } from "#agent/policy/request-view.ts";

/**
 * Removes the port from the Host. Routes and apps ignore it, so a client could otherwise evade the
 * rule for a host by adding one.
 */
export function withoutHostPort(view: RequestView): RequestView {
  const { authority } = view;
  const colon = authority.lastIndexOf(":");
  if (colon < 0 || authority.endsWith("]")) return view;
  return {
    method: view.method,
    path: view.path,
    scheme: view.scheme,
    authority: authority.slice(0, colon),
    header: (name) => view.header(name),
    headerValues: (name) => view.headerValues(name),
  };
}
