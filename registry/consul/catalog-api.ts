// Typed client for Consul's catalog and health APIs: reads instances and their health, and
// registers the mesh's own. Responses are validated on receipt. See
// https://developer.hashicorp.com/consul/api-docs/catalog and /health.
import * as z from "zod";
import { unexpectedResponse } from "#agent/io/consul/failure.ts";
import type { Blocking, ConsulClient, ConsulRequest, Indexed } from "./client.ts";
import type { Endpoint } from "./package.ts";

/** One service instance, with the combined status of its own and its node's checks. */
export interface Instance {
  readonly node: string;
  /** Unique on its node. */
  readonly id: string;
  /** The IP address or host name that Consul's DNS gives, IPv4 if it has both. Not validated. */
  readonly address: string;
  /** The default port comes first. Empty: it has no port, or only a unix socket. */
  readonly ports: readonly number[];
  readonly meta: { readonly [name: string]: string };
  /** The weight for its current status. */
  readonly weight: number;
  /** The worst status of all its checks. Passing if it has none. */
  readonly status: "passing" | "warning" | "critical";
  /** An operator has put it or its node into maintenance mode (`consul maint`). */
  readonly isInMaintenance: boolean;
}

export interface NodeRegistration {
  readonly node: string;
  readonly address: string;
  readonly nodeMeta: { readonly [name: string]: string };
}
export interface ServiceRegistration {
  readonly id: string;
  readonly service: string;
  readonly address: string;
  readonly port: number;
  readonly tags: readonly string[];
  readonly meta: { readonly [name: string]: string };
  /** Its weight while its checks pass, from 1 to 65,535. */
  readonly weight: number;
}
export interface CheckRegistration {
  readonly checkId: string;
  readonly name: string;
  readonly status: "passing" | "critical";
  readonly output: string;
}

const metaShape = z.record(z.string(), z.string()).nullish();
const serviceShape = z.object({
  ID: z.string(),
  Address: z.string(),
  Port: z.number().default(0),
  Tags: z.array(z.string()).nullish(),
  Meta: metaShape,
  Weights: z.object({ Passing: z.number(), Warning: z.number() }).nullish(),
});
const checkShape = z.object({
  Node: z.string(),
  CheckID: z.string(),
  /** Empty: the check belongs to the node. */
  ServiceID: z.string().default(""),
  Status: z.string(),
});
export type Check = z.infer<typeof checkShape>;
const instanceShape = z.object({
  Node: z.object({ Node: z.string(), Address: z.string(), TaggedAddresses: metaShape }),
  Service: serviceShape.extend({
    TaggedAddresses: z.record(z.string(), z.object({ Address: z.string() })).nullish(),
    // Since 1.22: https://developer.hashicorp.com/consul/api-docs/agent/service#ports
    Ports: z.array(z.object({ Port: z.number(), Default: z.boolean().nullish() })).nullish(),
  }),
  Checks: z.array(checkShape),
});
const nodeShape = z.array(z.object({ Node: z.string(), Address: z.string(), Meta: metaShape }));
const nodeServicesShape = z
  .object({
    Services: z.record(z.string(), serviceShape.extend({ Service: z.string() })),
  })
  .nullish();

/** The ids of the critical checks by which Consul implements maintenance mode. */
const MAINTENANCE_CHECK = /^(_node_maintenance$|_service_maintenance:)/;

const READ_RULES = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }';
const NODE_RULE = 'node_prefix "ironmesh-" { policy = "write" }';

const listChecks =
  (query: object): Endpoint =>
  ({ health }, options) =>
    health.state({ ...options, ...query, state: "any" });
const listNodes =
  (query: object): Endpoint =>
  ({ catalog }, options) =>
    catalog.node.list({ ...options, ...query });

export class ConsulCatalogApi {
  readonly #client: ConsulClient;

  constructor(client: ConsulClient) {
    this.#client = client;
  }

  /** Names of all services the token may see. */
  async services(blocking?: Blocking): Promise<Indexed<readonly string[]>> {
    const endpoint: Endpoint = ({ catalog }, options) => catalog.service.list(options);
    const request = { action: "list services", endpoint, blocking };
    const { value, index } = await this.#read(request, z.record(z.string(), z.unknown()));
    return { value: Object.keys(value), index };
  }

  async instances(service: string): Promise<readonly Instance[]> {
    const endpoint: Endpoint = ({ health }, options) => health.service({ ...options, service });
    const request = { action: `read service ${service}`, endpoint };
    return (await this.#read(request, z.array(instanceShape))).value.map(instanceOf);
  }

  /** Blocking query that returns when the state of any check changes. */
  async anyCheck(blocking: Blocking): Promise<Indexed<unknown>> {
    // The filter matches nothing, because only the index matters here. Checks are read per service.
    const query = { filter: 'CheckID == "ironmesh-none"' };
    return this.#read(
      { action: "watch checks", endpoint: listChecks(query), blocking },
      z.unknown(),
    );
  }

  /**
   * Blocking query that returns when a node is added, removed or readdressed. The service and check
   * queries miss those changes.
   */
  async anyNode(blocking?: Blocking): Promise<Indexed<unknown>> {
    const query = { filter: 'Node == "ironmesh-none"' };
    return this.#read({ action: "watch nodes", endpoint: listNodes(query), blocking }, z.unknown());
  }

  /** `filter`: an expression of https://developer.hashicorp.com/consul/api-docs/features/filtering. */
  async nodes(filter?: string): Promise<readonly NodeRegistration[]> {
    const query = filter === undefined ? {} : { filter };
    const response = await this.#read(
      { action: "list nodes", endpoint: listNodes(query) },
      nodeShape,
    );
    return response.value.map(({ Node, Address, Meta }) => ({
      node: Node,
      address: Address,
      nodeMeta: Meta ?? {},
    }));
  }

  /** The status of this check, by node. */
  async statusesOf(checkId: string): Promise<ReadonlyMap<string, string>> {
    const checks = await this.checks(`CheckID == ${JSON.stringify(checkId)}`);
    return new Map(checks.map(({ Node, Status }) => [Node, Status]));
  }

  async checks(filter: string): Promise<readonly Check[]> {
    const request = { action: "read checks", endpoint: listChecks({ filter }) };
    return (await this.#read(request, z.array(checkShape))).value;
  }

  async servicesOn(node: string): Promise<readonly ServiceRegistration[]> {
    const endpoint: Endpoint = ({ catalog }, options) =>
      catalog.node.services({ ...options, node });
    const request = { action: `read node ${node}`, endpoint };
    const { value } = await this.#read(request, nodeServicesShape);
    const services = Object.values(value?.Services ?? {});
    return services.map(({ ID, Service, Address, Port, Tags, Meta, Weights }) => ({
      id: ID,
      service: Service,
      address: Address,
      port: Port,
      tags: Tags ?? [],
      meta: Meta ?? {},
      weight: Weights?.Passing ?? 1,
    }));
  }

  /**
   * Registers a node, optionally with a service or a node check. Each replaces an existing entry of
   * the same name.
   */
  async register(
    node: NodeRegistration,
    what: { readonly service?: ServiceRegistration; readonly check?: CheckRegistration },
  ): Promise<void> {
    const { service, check } = what;
    const body = {
      Node: node.node,
      Address: node.address,
      NodeMeta: node.nodeMeta,
      Service: service && {
        ID: service.id,
        Service: service.service,
        Address: service.address,
        Port: service.port,
        Tags: service.tags,
        Meta: service.meta,
        Weights: { Passing: service.weight, Warning: 1 },
      },
      Check: check && {
        Node: node.node,
        CheckID: check.checkId,
        Name: check.name,
        Status: check.status,
        Output: check.output,
      },
    };
    const rule = service
      ? `${NODE_RULE} service "${service.service}" { policy = "write" }`
      : NODE_RULE;
    await this.#client.request({
      action: "register in the catalog",
      rule,
      // The package's `catalog.register` drops a check's output and a service's weights.
      endpoint: (consul) => consul._put({ path: "/catalog/register", body }),
    });
  }

  /** Deregisters a service, or without `serviceId` the node and everything on it. */
  async deregister(node: string, serviceId?: string): Promise<void> {
    const target = { node, ...(serviceId && { serviceid: serviceId }) };
    await this.#client.request({
      action: "deregister from the catalog",
      rule: NODE_RULE,
      endpoint: ({ catalog }) => catalog.deregister(target),
    });
  }

  async #read<T>(request: Omit<ConsulRequest, "rule">, shape: z.ZodType<T>): Promise<Indexed<T>> {
    const { value, index } = await this.#client.request({ ...request, rule: READ_RULES });
    const parsed = shape.safeParse(value);
    if (parsed.success) return { value: parsed.data, index };
    const field = parsed.error.issues[0]?.path.join(".");
    throw unexpectedResponse(this.#client.url, `with a malformed response: ${field}`);
  }
}

/** Combines the checks of an instance and of its node. Passing ones make no difference. */
export function healthOf(checks: readonly Check[]): Pick<Instance, "status" | "isInMaintenance"> {
  const states = checks.map(({ Status }) => Status);
  const status = states.every((one) => one === "passing")
    ? "passing"
    : states.every((one) => one === "passing" || one === "warning")
      ? "warning"
      : "critical";
  return { status, isInMaintenance: checks.some(({ CheckID }) => MAINTENANCE_CHECK.test(CheckID)) };
}

function instanceOf({ Node, Service, Checks }: z.infer<typeof instanceShape>): Instance {
  const health = healthOf(Checks);
  const { Passing = 1, Warning = 1 } = Service.Weights ?? {};
  return {
    node: Node.Node,
    id: Service.ID,
    address:
      addressOf(Service.Address, (tag) => Service.TaggedAddresses?.[tag]?.Address) ||
      addressOf(Node.Address, (tag) => Node.TaggedAddresses?.[tag]),
    ports: portsOf(Service),
    meta: Service.Meta ?? {},
    weight: health.status === "warning" ? Warning : Passing,
    ...health,
  };
}

/** Within a datacenter, Consul's DNS uses these two tags, and ignores their ports. */
const addressOf = (address: string, tagged: (tag: string) => string | undefined): string =>
  tagged("lan_ipv4") || (address.includes(":") && tagged("lan_ipv6")) || address;

/** With `Ports`, `Port` is 0 or repeats the default port. */
function portsOf({ Port, Ports }: z.infer<typeof instanceShape>["Service"]): number[] {
  const named = Ports ?? [];
  const all = [
    named.find(({ Default }) => Default)?.Port ?? Port,
    ...named.map((port) => port.Port),
  ];
  return [...new Set(all)].filter((port) => Number.isInteger(port) && port >= 1 && port <= 65_535);
}
