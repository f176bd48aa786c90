// Keeps plug-ins from lifting a DENY policy. RBAC sees one form of a request, so the DENY rules are
// matched against two more: the one that the client sent, and the one that the app would get.
import { foldName, type MessageHeaders } from "#agent/plugin/http/message-headers.ts";
import type { RequestView } from "#agent/policy/request-view.ts";
import type { FilterRequest } from "#agent/proxy/context/http-filter.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { enforce } from "#agent/proxy/filters/rbac.ts";
import type { LocalReply } from "#agent/proxy/http/request/traffic-plan.ts";
import type { PluginChain } from "./plugin-chain.ts";
import { receivedFields, viewOfFields } from "./request-head.ts";

/**
 * For plug-ins before RBAC. Restores the client's fields that they have changed or removed. Fields
 * that they have added stay, because a policy may rely on the plug-in that authenticates.
 */
export function denyAsSent(
  request: FilterRequest,
  phases: readonly MessageHeaders[],
  { proxy, heads }: PluginChain,
): LocalReply | undefined {
  const changed = new Set(
    phases
      .flatMap(({ removed, added }) => [...removed, ...added.map(({ name }) => name)])
      .map(foldName),
  );
  if (changed.size === 0) return undefined;
  const sent = phases[0]?.received.filter(({ name }) => changed.has(foldName(name))) ?? [];
  if (sent.length === 0) return undefined;
  const { head, view } = request;
  const names = new Set(sent.map(({ name }) => name));
  const scheme = view.headerValues(FORWARDED_PROTO).map((one) => [FORWARDED_PROTO, one] as const);
  const current = heads.take().ofRequest(head, receivedFields(scheme));
  const kept = current.list().filter(({ name }) => !names.has(name));
  current.release();
  return deny(request, viewOfFields([...sent, ...kept], view.user), proxy);
}

/** A gateway's policies see this header before the head has it. */
const FORWARDED_PROTO = "x-forwarded-proto";

/**
 * For plug-ins after RBAC that have changed the method, the path or the host. The headers stay those
 * that RBAC saw, because plug-ins often set a header that a DENY rule forbids to clients.
 */
export function denyAsForwarded(
  request: FilterRequest,
  authorized: RequestView,
  proxy: ProxyContext,
): LocalReply | undefined {
  const { method, path, authority } = request.view;
  const view: RequestView = {
    ...authorized,
    method,
    path,
    authority,
    header: (name) => (name === "host" ? authority : authorized.header(name)),
  };
  return deny(request, view, proxy);
}

function deny(request: FilterRequest, view: RequestView, { deps }: ProxyContext) {
  const { deny } = request.inbound.workload.authorization;
  return enforce({ deny, allow: [] }, request, view, deps.metrics);
}
