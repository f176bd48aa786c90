// Generates sets of resources that compete for one host. All sets use the same domain and address.
import { Choices } from "#test/differential/choices.ts";
import { documentOf } from "#test/differential/documents.ts";
import type { Json } from "#test/differential/envoy-config.ts";

export const DOMAIN = "set.example";
export const HOST = `api.zone.${DOMAIN}`;
/** A destination of routes, with one ServiceEntry. */
export const OTHER_HOST = `other.${DOMAIN}`;
export const ADDRESS = "198.19.255.255";
export const PORTS = [
  { number: 8001, name: "first", protocol: "HTTP" },
  { number: 8002, name: "second", protocol: "HTTP" },
  { number: 7001, name: "opaque", protocol: "TCP" },
  { number: 8443, name: "secure", protocol: "TLS" },
] as const;
export type Port = (typeof PORTS)[number];
/** For Envoy, traffic.ts moves them to loopback. */
export const ENDPOINTS = Array.from({ length: 12 }, (_, i) => `192.0.2.${i + 1}`);
/** Sidecars apply to all hosts, so the sets of one batch have the same ones, with other `hosts`. */
export const BATCH = 20;

const NAMESPACES = ["shop", "bank", "owner", "istio-system"];
const WILDCARDS = [`*.zone.${DOMAIN}`, `*.${DOMAIN}`];
const EXPORTS = [
  ["*"],
  ["."],
  ["."],
  ["shop"],
  ["bank"],
  ["shop", "bank"],
  [".", "shop"],
  [".", "bank", "istio-system"],
];

/** The documents of one set, oldest first. `targetPorts` has the apps' port for each service port. */
export function generateSet(seed: number, targetPorts: ReadonlyMap<number, number>): Json[] {
  const generator = new SetGenerator(seed, targetPorts);
  const documents = [...generator.services(), ...generator.rules(), ...generator.sidecars()];
  return JSON.parse(JSON.stringify(documents));
}

class SetGenerator {
  readonly #seed: number;
  readonly #choose: Choices;
  readonly #targetPorts: ReadonlyMap<number, number>;
  /** Most resources are in one namespace, so that they compete. */
  readonly #home: string;
  readonly #addresses = [...ENDPOINTS];
  #count = 0;

  constructor(seed: number, targetPorts: ReadonlyMap<number, number>) {
    this.#seed = seed;
    this.#choose = new Choices(seed);
    this.#targetPorts = targetPorts;
    this.#home = this.#choose.of("shop", "owner", ...NAMESPACES);
  }

  services(): Json[] {
    const choose = this.#choose;
    const entries = this.#repeat(choose.of(1, 2, 2, 3), () => {
      if (choose.chance(0.1))
        return this.#entry(`*.zone.${DOMAIN}`, choose.some<Port>(PORTS[0], PORTS[1]));
      return this.#entry(HOST, choose.chance(0.4) ? PORTS : choose.some<Port>(PORTS[0], ...PORTS));
    });
    return [...entries.flat(), ...this.#entry(OTHER_HOST, choose.chance(0.9) ? PORTS : [PORTS[0]])];
  }

  rules(): Json[] {
    return [
      ...this.#repeat(this.#choose.of(0, 1, 2, 2, 3), () => this.#virtualService()),
      ...this.#repeat(this.#choose.of(0, 1, 2, 3, 4), () => this.#destinationRule()),
    ];
  }

  sidecars(): Json[] {
    const choose = this.#choose;
    const batch = new Choices(-1 - Math.floor(this.#seed / BATCH));
    const imported = () =>
      `${choose.of("*", ".", this.#home, ...NAMESPACES)}/${choose.of(HOST, ...WILDCARDS)}`;
    return ["istio-system/default", "shop/default", "shop/web", "bank/default"]
      .filter(() => batch.chance(0.25))
      .map((path) => {
        const excluded = choose.chance(0.15) ? [`~${imported()}`] : [];
        return documentOf("Sidecar", path, {
          workloadSelector: path === "shop/web" ? { labels: { app: "web" } } : undefined,
          egress: [{ hosts: [...this.#repeat(choose.of(1, 2, 3), imported), ...excluded] }],
        });
      });
  }

  #entry(host: string, ports: readonly Port[]): Json[] {
    const choose = this.#choose;
    const namespace = this.#namespace();
    const group = `${this.#count}.${DOMAIN}`;
    const endpoints = choose.some("v1", "v2").map((version) => ({
      address: this.#addresses.shift(),
      labels: { version, group },
    }));
    const hasSelector = choose.chance(0.15);
    const suffix = choose.chance(0.05) ? "-renamed" : "";
    const entry = this.#document("ServiceEntry", namespace, {
      hosts: [host],
      addresses: host === HOST ? [ADDRESS] : host === OTHER_HOST ? ["198.19.0.1"] : undefined,
      resolution: !hasSelector && choose.chance(0.05) ? "DNS" : "STATIC",
      exportTo: this.#exportTo(namespace, 0.35),
      ports: ports.map((port) => ({
        ...port,
        name: port.name + suffix,
        targetPort: this.#targetPorts.get(port.number),
      })),
      ...(hasSelector ? { workloadSelector: { labels: { group } } } : { endpoints }),
    });
    const selected = hasSelector ? endpoints : [];
    return [entry, ...selected.map((spec) => this.#document("WorkloadEntry", namespace, spec))];
  }

  #virtualService(): Json {
    const choose = this.#choose;
    const namespace = this.#namespace();
    const host = this.#ruleHost();
    const match = (port: number) =>
      choose.of<Json>(
        {},
        {},
        { port },
        { sourceLabels: { app: "web" } },
        { sourceNamespace: "bank" },
      );
    const route = (port?: Json) => {
      const subset = choose.of(undefined, "a", "b");
      return [
        { destination: choose.chance(0.25) ? { host: OTHER_HOST } : { host: HOST, subset, port } },
      ];
    };
    const http = {
      match: [{ ...match(8002), uri: choose.maybe({ exact: "/other" }, 0.1) }],
      // Through a wildcard entry, a client can dial a port that the host's own entries lack.
      route: route(host === HOST ? undefined : { number: PORTS[0].number }),
      headers: { request: { set: { "x-route": `route-${this.#count}` } } },
    };
    const tcp = choose.maybe([{ match: [match(7001)], route: route() }]);
    const sniHosts = [choose.of(HOST, host)];
    return this.#document("VirtualService", namespace, {
      hosts: [host],
      exportTo: this.#exportTo(namespace, 0.5),
      http: choose.maybe([http], tcp ? 0.7 : 1),
      tcp,
      tls: choose.maybe([{ match: [{ ...match(8443), sniHosts }], route: route() }]),
    });
  }

  /** The apps see which traffic policy applies by its PROXY header. */
  #destinationRule(): Json {
    const choose = this.#choose;
    const namespace = this.#namespace();
    const matchLabels = { app: choose.of("web", "web", "teller", "monitor") };
    const subsets = choose.some("a", "b").map((name) => ({
      name,
      labels: choose.maybe({ version: choose.of("v1", "v2") }, 0.8),
    }));
    return this.#document("DestinationRule", namespace, {
      host: this.#ruleHost(),
      ...(choose.chance(0.2)
        ? { workloadSelector: { matchLabels } }
        : { exportTo: this.#exportTo(namespace, 0.6) }),
      trafficPolicy: choose.maybe({ proxyProtocol: { version: choose.of("V1", "V2") } }, 0.7),
      subsets: choose.maybe(subsets, 0.8),
    });
  }

  #ruleHost(): string {
    return this.#choose.chance(0.7) ? HOST : this.#choose.of(...WILDCARDS);
  }

  #namespace(): string {
    return this.#choose.chance(0.5) ? this.#home : this.#choose.of(...NAMESPACES);
  }

  #exportTo(namespace: string, probability: number): string[] | undefined {
    const names = this.#choose.maybe(this.#choose.of(...EXPORTS), probability);
    return names?.includes(".") ? names.filter((name) => name !== namespace) : names;
  }

  /** The order of the names is independent of the ages. */
  #document(kind: string, namespace: string, spec: Json): Json {
    return documentOf(kind, `${namespace}/${this.#choose.of("a", "m", "z")}${this.#count++}`, spec);
  }

  #repeat<T>(count: number, create: () => T): T[] {
    return Array.from({ length: count }, create);
  }
}
