// Prepares a request for the rules of BodyLimit, Compression, ErrorPage and OIDCAuthentication.

import type { OperationMatch } from "#agent/policy/authorization-rules.ts";
import type { AuthzInput } from "#agent/policy/authz/attributes.ts";
import { matchesOperations } from "#agent/policy/authz/authorize.ts";
import { isAnyOperation } from "#agent/policy/authz/clauses.ts";
import { isInScope, type PolicyScope } from "#agent/policy/policy-scope.ts";
import type { RequestView } from "#agent/policy/request-view.ts";

type SelectionInput = AuthzInput & { readonly request: RequestView };

/** Takes a filter's request. The result serves all of that filter's policies. */
export const selectionInput = (request: {
  readonly caller: AuthzInput["caller"];
  readonly inbound: { readonly reached: AuthzInput["destination"] };
  readonly view: RequestView;
}): SelectionInput => ({
  caller: request.caller,
  destination: request.inbound.reached,
  request: withoutHostPort(request.view),
});

/**
 * True if a policy applies to the request as it is written. An empty `to` selects all requests. A
 * policy that restricts clients or protects secrets uses mayBeSelected().
 */
export const isSelected = (
  { scope, to }: { readonly scope: PolicyScope; readonly to: readonly OperationMatch[] },
  input: SelectionInput,
): boolean =>
  isInScope(scope, input.destination, input.request.authority) &&
  (to.length === 0 || isAnyOperation(to, input));

/** True if a policy applies to any reading of the request, such as its path in another case. */
export const mayBeSelected: typeof isSelected = ({ scope, to }, { caller, destination, request }) =>
  isInScope(scope, destination, request.authority) &&
  matchesOperations(to, caller, destination, request);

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
