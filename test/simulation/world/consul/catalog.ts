// The simulated Consul's nodes, services and node checks, with the fields that config servers
// write. Names must be in lower case. See https://developer.hashicorp.com/consul/api-docs/catalog
import { canonicalJson } from "#agent/api/resource.ts";
import { type Reply, requireKnown, success, unsupported } from "./reply.ts";

type Meta = Readonly<Record<string, string>>;
interface Node {
  readonly Node: string;
  readonly Address: string;
  readonly Meta: Meta;
}
interface Service {
  readonly ID: string;
  readonly Service: string;
  readonly Address: string;
  readonly Port: number;
  readonly Tags: readonly string[];
  readonly Meta: Meta;
  readonly Weights: { readonly Passing: number; readonly Warning: number };
}
type Check = Readonly<Record<"Node" | "CheckID" | "Name" | "Status" | "Output", string>>;
interface Registration extends Omit<Node, "Meta"> {
  readonly NodeMeta: Meta;
  readonly Service?: Service;
  readonly Check?: Check;
}

/** Consul registers itself, and config servers distrust a catalog without it. */
const OWN: Registration = {
  Node: "consul-1",
  Address: "127.0.0.1",
  NodeMeta: { "consul-network-segment": "" },
  Service: {
    ID: "consul",
    Service: "consul",
    Address: "",
    Port: 8300,
    Tags: [],
    Meta: {},
    Weights: { Passing: 1, Warning: 1 },
  },
  Check: {
    Node: "consul-1",
    CheckID: "serfHealth",
    Name: "Serf Health Status",
    Status: "passing",
    Output: "Agent alive and reachable",
  },
};

export class Catalog {
  readonly #nodes = new Table<Node>();
  readonly #services = new Table<Service>();
  readonly #checks = new Table<Check>();
  /** Each write to Consul makes every blocking query read again. A change replaces the key. */
  readonly #serviceLists = new WeakMap<object, Reply>();

  constructor() {
    this.register(1, OWN);
  }

  register(index: number, registration: Registration): Reply {
    const { Node, Address, NodeMeta, Service, Check, ...others } = registration;
    requireKnown(others);
    requireKnown(Service, "ID", "Service", "Address", "Port", "Tags", "Meta", "Weights");
    requireKnown(Check, "Node", "CheckID", "Name", "Status", "Output");
    if (Service && !isValidMeta(Service.Meta)) return { status: 500, text: "Invalid Service Meta" };
    this.#nodes.set(index, Node, "", { Node, Address, Meta: NodeMeta });
    if (Service) this.#services.set(index, Node, Service.ID, Service);
    if (Check) {
      this.#checks.delete(index, Node, Check.CheckID); // Consul also rewrites an unchanged check.
      this.#checks.set(index, Node, Check.CheckID, Check);
    }
    return success(true);
  }

  deregister(index: number, target: { Node: string; ServiceID?: string }): Reply {
    requireKnown(target, "Node", "ServiceID");
    const tables = [this.#services, ...(target.ServiceID ? [] : [this.#checks, this.#nodes])];
    for (const table of tables) table.delete(index, target.Node, target.ServiceID);
    // Removing a service or a check raises the index of the other table too, but wakes no query there.
    if (this.#services.indexes.changeIndex === index) this.#checks.indexes.index = index;
    if (this.#checks.indexes.changeIndex === index) this.#services.indexes.index = index;
    return success(true);
  }

  nodes(filter: string | undefined): Reply {
    return { ...success(this.#nodes.all().filter(matcher(filter))), ...this.#nodes.indexes };
  }

  checks(filter: string | undefined): Reply {
    return { ...success(this.#checks.all().filter(matcher(filter))), ...this.#checks.indexes };
  }

  services(): Reply {
    const { indexes } = this.#services;
    const reply = this.#serviceLists.getOrInsertComputed(indexes, () => {
      const tags = new Map<string, string[]>();
      for (const { Service, Tags } of this.#services.all())
        tags.set(Service, [...new Set([...(tags.get(Service) ?? []), ...Tags])]);
      return success(Object.fromEntries(tags));
    });
    return { ...reply, ...indexes };
  }

  servicesOn(node: string): Reply {
    const [Node] = this.#nodes.on(node);
    const Services = Object.fromEntries(this.#services.on(node).map((one) => [one.ID, one]));
    return success(Node === undefined ? null : { Node, Services });
  }

  instances(service: string): Reply {
    const instancesOn = (Node: Node) =>
      this.#services
        .on(Node.Node)
        .filter(({ Service }) => Service === service)
        .map((Service) => ({ Node, Service, Checks: this.#checks.on(Node.Node) }));
    return success(this.#nodes.all().flatMap(instancesOn));
  }
}

/** Rows by node and id, which are read in that order. */
class Table<Row> {
  readonly #rows = new Map<string, Map<string, Row>>();
  indexes = { index: 0, changeIndex: 0 };

  all(): Row[] {
    return [...this.#rows.keys()].sort().flatMap((node) => this.on(node));
  }

  on(node: string): Row[] {
    const rows = [...(this.#rows.get(node) ?? [])];
    return rows.sort(([a], [b]) => (a < b ? -1 : 1)).map(([, row]) => row);
  }

  set(index: number, node: string, id: string, row: Row): void {
    if (/[A-Z]/.test(node)) unsupported(`case folding for the node ${node}`);
    const rows = this.#rows.get(node) ?? new Map<string, Row>();
    if (rows.has(id) && canonicalJson(rows.get(id)) === canonicalJson(row)) return;
    this.#rows.set(node, rows.set(id, row));
    this.indexes = { index, changeIndex: index };
  }

  /** Without `id`, deletes all rows of the node. */
  delete(index: number, node: string, id: string | undefined): void {
    const rows = this.#rows.get(node);
    if (rows === undefined || (id !== undefined && !rows.delete(id))) return;
    if (id === undefined || rows.size === 0) this.#rows.delete(node);
    this.indexes = { index, changeIndex: index };
  }
}

function matcher(filter: string | undefined): (row: Partial<Node & Check>) => boolean {
  if (filter === undefined) return () => true;
  const [, absent] = /^(\w+) not in Meta$/.exec(filter) ?? [];
  if (absent !== undefined) return ({ Meta }) => Meta?.[absent] === undefined;
  if (filter === 'Status != "passing"') return ({ Status }) => Status !== "passing";
  const [, field, value] =
    /^(Node|CheckID) == "([\w-]*)"$/.exec(filter) ?? unsupported(`the filter ${filter}`);
  return (row) => (field === "Node" ? row.Node : row.CheckID) === value;
}

function isValidMeta(meta: Meta): boolean {
  const pairs = Object.entries(meta);
  const isValid = ([key, value]: [string, string]) =>
    /^(?!consul-)[\w-]{1,128}$/.test(key) && Buffer.byteLength(value) <= 512;
  return pairs.length <= 64 && pairs.every(isValid);
}
