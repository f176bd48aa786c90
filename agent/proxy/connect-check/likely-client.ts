// Predicts the workload that the redirect will give to a held SYN. The prediction only selects the
// session and the scheduling group of the connect check, and grants nothing.
import type { PendingConnect } from "#agent/contracts/mesh/pending-connect.ts";
import { possibleWorkloads } from "#agent/policy/lookup/applied-selectors.ts";
import type { ClientView, MeshView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";

const NO_MATCHES: ReadonlyMap<string, boolean> = new Map();
/** The index of each workload, by `NAMESPACE/NAME`. */
const indexes = new WeakMap<MeshView, ReadonlyMap<string, number>>();

/** In doubt, as with a `gid` selector, it is the view of all other processes. */
export const likelyClient = (
  proxy: ProxyContext,
  view: MeshView,
  call: PendingConnect,
): ClientView =>
  view.client(
    call.isLocal
      ? workloadOfProgram(proxy, view, call)
      : proxy.containers.workloadOf(view, call.from.address),
  );

function workloadOfProgram(
  { clientChanges: { rules }, deps }: ProxyContext,
  view: MeshView,
  { from, to, uid }: PendingConnect,
): number | undefined {
  if (uid === undefined) return undefined;
  let possible = possibleWorkloads(rules, { uid }, NO_MATCHES);
  if (possible.length > 1) possible = possibleWorkloads(rules, deps.ownerOf(from, to), NO_MATCHES);
  const name = possible.length === 1 ? possible[0] : undefined;
  return name === undefined ? undefined : indexesIn(view).get(name);
}

function indexesIn(view: MeshView): ReadonlyMap<string, number> {
  let known = indexes.get(view);
  if (known === undefined) {
    known = new Map(view.snapshot.workloads.map((one, at) => [`${one.namespace}/${one.name}`, at]));
    indexes.set(view, known);
  }
  return known;
}
