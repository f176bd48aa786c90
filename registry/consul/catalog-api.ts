// Typed client for Consul's catalog and health APIs: reads instances and their health, and
// registers the mesh's own. Responses are validated on receipt. See
// https://developer.hashicorp.com/consul/api-docs/catalog and /health.
import * as z from "zod";
import {
  type Blocking,
  type Call,
  type ConsulClient,
  ConsulFailure,
  type Indexed,
} from "./client.ts";

/** One service instance, with the combined status of its own and its node's checks. */
export interface Instance {
  readonly node: string;
  readonly nodeAddress: string;
  readonly id: string;
  /** Empty: use the node's address. */
  readonly address: string;
  readonly port: number;
  readonly tags: readonly string[];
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
  Port: z.number(),
  Tags: z.array(z.string()).nullish(),
  Meta: metaShape,
  Weights: z.object({ Passing: z.number(), Warning: z.number() }).nullish(),
});
const instanceShape = z.object({
  Node: z.object({ Node: z.string(), Address: z.string() }),
  Service: serviceShape,
  Checks: z.array(z.object({ CheckID: z.string(), Status: z.string() })),
});
const nodeShape = z.array(z.object({ Node: z.string(), Address: z.string(), Meta: metaShape }));
const nodeServicesShape = z
  .object({
    Services: z.record(z.string(), serviceShape.extend({ Service: z.string() })),
  })
  .nullish();
const checksShape = z.array(z.object({ Node: z.string(), Status: z.string() }));

/** The ids of the critical checks by which Consul implements maintenance mode. */
const MAINTENANCE_CHECK = /^(_node_maintenance$|_service_maintenance:)/;

export class ConsulCatalogApi {
  readonly #client: ConsulClient;

  constructor(client: ConsulClient) {
    this.#client = client;
  }

  /** Names of all services the token may see. */
  services(blocking?: Blocking): Promise<Indexed<readonly string[]>> {
    return this.#query(
      "list services",
      (consul) => consul.catalog.service.list.bind(consul.catalog.service) as unknown as Call,
      {},
      (body) => Object.keys(this.#parse(z.record(z.string(), z.unknown()), body)),
      blocking,
    );
  }

  async instances(service: string): Promise<readonly Instance[]> {
    const response = await this.#query(
      `read service ${service}`,
      (consul) => consul.health.service.bind(consul.health) as unknown as Call,
      { service },
      (body) => this.#parse(z.array(instanceShape), body).map(instanceOf),
    );
    return response.value;
  }

  /** Blocking query that returns when the state of any check changes. */
  async anyCheck(blocking: Blocking): Promise<Indexed<undefined>> {
    return this.#query(
      "watch checks",
      (consul) => consul.health.state.bind(consul.health) as unknown as Call,
      // The filter matches nothing, because only the index matters here. Checks are read per
      // service.
      { state: "any", filter: 'CheckID == "ironmesh-none"' },
      () => undefined,
      blocking,
    );
  }

  /**
   * Blocking query that returns when a node is added, removed or readdressed. The service and check
   * queries miss those changes.
   */
  async anyNode(blocking: Blocking): Promise<Indexed<undefined>> {
    return this.#query(
      "watch nodes",
      (consul) => consul.catalog.node.list.bind(consul.catalog.node) as unknown as Call,
      { filter: 'Node == "ironmesh-none"' },
      () => undefined,
      blocking,
    );
  }

  /** `filter`: an expression of https://developer.hashicorp.com/consul/api-docs/features/filtering. */
  async nodes(filter?: string): Promise<readonly NodeRegistration[]> {
    const response = await this.#query(
      "list nodes",
      (consul) => consul.catalog.node.list.bind(consul.catalog.node) as unknown as Call,
      filter === undefined ? {} : { filter },
      (body) => this.#parse(nodeShape, body),
    );
    return response.value.map(({ Node, Address, Meta }) => ({
      node: Node,
      address: Address,
      nodeMeta: Meta ?? {},
    }));
  }

  /** The status of this check, by node. */
  async statusesOf(checkId: string): Promise<ReadonlyMap<string, string>> {
    const response = await this.#query(
      "read checks",
      (consul) => consul.health.state.bind(consul.health) as unknown as Call,
      { state: "any", filter: `CheckID == ${JSON.stringify(checkId)}` },
      (body) => this.#parse(checksShape, body),
    );
    return new Map(response.value.map(({ Node, Status }) => [Node, Status]));
  }

  async servicesOn(node: string): Promise<readonly ServiceRegistration[]> {
    const response = await this.#query(
      `read node ${node}`,
      (consul) => consul.catalog.node.services.bind(consul.catalog.node) as unknown as Call,
      { node },
      (body) => Object.values(this.#parse(nodeServicesShape, body ?? undefined)?.Services ?? {}),
    );
    return response.value.map(({ ID, Service, Address, Port, Tags, Meta, Weights }) => ({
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
    await this.#client.put("register in the catalog", "/catalog/register", {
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
    });
  }

  /** Deregisters a service, or without `serviceId` the node and everything on it. */
  async deregister(node: string, serviceId?: string): Promise<void> {
    const body = { Node: node, ServiceID: serviceId };
    await this.#client.put("deregister from the catalog", "/catalog/deregister", body);
  }

  #query<T>(
    what: string,
    pick: Parameters<ConsulClient["query"]>[1],
    options: Parameters<ConsulClient["query"]>[2],
    read: (body: unknown) => T,
    blocking?: Blocking,
  ): Promise<Indexed<T>> {
    return this.#client.query(what, pick, options, {
      read,
      ...(blocking === undefined ? {} : { blocking }),
    });
  }

  #parse<T>(shape: z.ZodType<T>, body: unknown): T {
    const parsed = shape.safeParse(body);
    if (parsed.success) return parsed.data;
    throw new ConsulFailure(
      "unexpected",
      `Consul at ${this.#client.url} sent a malformed response: ${parsed.error.issues[0]?.path.join(".")}`,
      "check that this address is Consul's HTTP API, and see Consul's log",
    );
  }
}

function instanceOf({ Node, Service, Checks }: z.infer<typeof instanceShape>): Instance {
  const states = Checks.map(({ Status }) => Status);
  const status = states.every((one) => one === "passing")
    ? "passing"
    : states.every((one) => one === "passing" || one === "warning")
      ? "warning"
      : "critical";
  const { Passing = 1, Warning = 1 } = Service.Weights ?? {};
  return {
    node: Node.Node,
    nodeAddress: Node.Address,
    id: Service.ID,
    address: Service.Address,
    port: Service.Port,
    tags: Service.Tags ?? [],
    meta: Service.Meta ?? {},
    weight: status === "warning" ? Warning : Passing,
    status,
    isInMaintenance: Checks.some(({ CheckID }) => MAINTENANCE_CHECK.test(CheckID)),
  };
}
