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
  return withTarget(view, authority.slice(0, colon), view.path);
}

/** The request with another host or path. It has no end user. */
export const withTarget = (view: RequestView, authority: string, path: string): RequestView => ({
  method: view.method,
  path,
  scheme: view.scheme,
  authority,
  header: (name) => view.header(name),
  headerValues: (name) => view.headerValues(name),
  foldedValues: (name) => view.foldedValues(name),
});
