// Lists the Workloads with `dynamicPorts` and their hosts' addresses, which all agents receive.
import { networksOfHosts } from "#agent/api/networks.ts";
import { readWorkload } from "#agent/api/resource.ts";
import {
  DYNAMIC_ADDRESSES_MAX,
  type DynamicEndpoint,
  type MeshSettings,
} from "#agent/api/session/session.ts";
import { withAddressOwners } from "#registry/catalog/address-owners.ts";
import type { MeshState } from "#registry/store/store.ts";

type State = Pick<MeshState, "resources" | "hosts">;

/**
 * A host cannot take another host's address. Primary addresses come first, so that no host displaces
 * them at the limit. Hosts without the grant come last: they fail the handshake, and get no plaintext.
 */
export const dynamicEndpoints = (state: State): readonly DynamicEndpoint[] =>
  allDynamicEndpoints(state).slice(0, DYNAMIC_ADDRESSES_MAX);

/** The number of addresses that `mesh` omits, and at which agents therefore close the ports. */
export const excessDynamicAddresses = ({
  state,
  mesh,
}: {
  readonly state: State;
  readonly mesh: MeshSettings;
}): number =>
  mesh.dynamicEndpoints?.length === DYNAMIC_ADDRESSES_MAX
    ? allDynamicEndpoints(state).length - DYNAMIC_ADDRESSES_MAX
    : 0;

function allDynamicEndpoints({ resources, hosts }: State): readonly DynamicEndpoint[] {
  const workloads = resources.flatMap(({ document }) =>
    document.kind === "Workload" ? document : [],
  );
  const dynamic = workloads.filter((one) => readWorkload(one).dynamicPorts !== undefined);
  if (dynamic.length === 0) return [];
  const networks = networksOfHosts(workloads);
  const owners = withAddressOwners(hosts, () => [], []);
  const held = new Map(hosts.map(({ name, addresses }) => [name, addresses]));
  const found = dynamic.flatMap((document) => {
    const { namespace, name: workload } = document.metadata;
    const { serviceAccount, dynamicPorts: ports = "", hosts: names } = readWorkload(document);
    return names.flatMap((name) => {
      const [host, network] = [owners.get(name), networks.get(name)];
      if (host === undefined) return [];
      const lacksGrant = Number(!host.serviceAccounts.includes(`${namespace}/${serviceAccount}`));
      const common = { workload, namespace, serviceAccount, ports, ...(network && { network }) };
      return host.addresses
        .filter((address) => held.get(name)?.includes(address))
        .map((address, rank) => ({ lacksGrant, rank, endpoint: { ...common, address } }));
    });
  });
  return found
    .sort(
      (a, b) =>
        a.lacksGrant - b.lacksGrant ||
        a.rank - b.rank ||
        (keyOf(a.endpoint) < keyOf(b.endpoint) ? -1 : 1),
    )
    .map(({ endpoint }) => endpoint);
}

const keyOf = ({ namespace, workload, address }: DynamicEndpoint): string =>
  `${namespace} ${workload} ${address}`;
