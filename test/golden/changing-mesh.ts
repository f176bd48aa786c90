// Generates a seeded mesh that changes a little at each step. Its names collide on purpose, and its
// rules route from one service to others.
import { canonicalJson } from "#agent/api/resource.ts";
import type {
  CatalogEndpoint,
  CatalogService,
  ConfigUnit,
  UnitBody,
} from "#agent/api/session/session.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { sha256Hex } from "#agent/io/sha256.ts";

export const HOST = "vm-0";
export const NAMES = [..."abcdefghijklmn"];
export const ADDRESSES = [1, 2, 3, 4, 5, 6].map((last) => `10.0.0.${last}`);
export const PORTS = [80, 443, 7000];
export const NAMESPACES = ["default", "shop"];
const PROTOCOLS: Record<number, string> = { 80: "HTTP", 443: "TLS", 7000: "TCP" };
const GROUPS: Record<string, string> = {
  Workload: "ironmesh.dev/v1",
  Rollout: "ironmesh.dev/v1",
  PeerAuthentication: "security.istio.io/v1",
  AuthorizationPolicy: "security.istio.io/v1",
  HTTPRoute: "gateway.networking.k8s.io/v1",
};

export class ChangingMesh {
  readonly #random: SeededRandom;
  /** Keyed so that they sort in the config server's order. */
  #bodies = new Map<string, UnitBody>();
  #before = this.#bodies;
  #addresses = 0;

  constructor(seed: number) {
    this.#random = new SeededRandom(seed);
    const outboundPolicy = this.#pick("allow_any", "registry_only");
    const mesh = { trustDomain: "mesh", rootNamespace: "istio-system", outboundPolicy } as const;
    this.#bodies.set("0", { is: "mesh", mesh });
    for (const name of NAMES) this.#service(name, "default");
    this.#workload();
  }

  get units(): readonly ConfigUnit[] {
    return [...this.#bodies]
      .sort(([a], [b]) => (a < b ? -1 : 1))
      .map(([, body]) => canonicalJson(body))
      .map((body) => ({ hash: sha256Hex(body), body }));
  }

  change(): void {
    this.#before = new Map(this.#bodies);
    for (let left = this.#pick(1, 1, 1, 3); left > 0; left--) {
      const name = this.#pick(...NAMES);
      const namespace = this.#pick(...NAMESPACES);
      this.#pick(
        ...[1, 2, 3].flatMap(() => [() => this.#endpoints(name, namespace), () => this.#remove()]),
        () => this.#service(name, namespace),
        () => this.#entry(name, namespace),
        () => this.#route(name, namespace),
        () => this.#rule(name, namespace),
        () => this.#workload(),
        () => this.#other(name, namespace),
      )();
    }
  }

  /** Reverts the last change, as an operator does after it is rejected. */
  undo(): void {
    this.#bodies = this.#before;
  }

  #pick<const T>(...values: readonly T[]): T {
    return values[Math.floor(this.#random.unit() * values.length)] as T;
  }

  #rarely<T>(value: T, oneIn = 6): T | undefined {
    return this.#random.unit() * oneIn < 1 ? value : undefined;
  }

  #host(name = this.#pick(...NAMES)): string {
    return `${name}${this.#pick("", "", ".default", ".shop.mesh", ".service.consul", ".example")}`;
  }

  #remove(): void {
    const keys = [...this.#bodies.keys()].filter((key) => key.startsWith("1"));
    const key = this.#rarely(`2 ${this.#pick(...NAMES)}.shop.mesh`) ?? this.#pick(...keys);
    if (this.#rarely(true, 2)) return;
    this.#bodies.delete(key);
    this.#bodies.delete(`${key} endpoints`);
  }

  #resource(kind: string, name: string, namespace: string, spec: object, more = {}): void {
    const apiVersion = GROUPS[kind] ?? "networking.istio.io/v1";
    const { labels, status } = more as { labels?: object; status?: object };
    const resource = { apiVersion, kind, metadata: { name, namespace, labels }, spec, status };
    const body = JSON.parse(JSON.stringify({ is: "resource", resource }));
    this.#bodies.set(`1 ${kind} ${namespace} ${name}`, body);
  }

  #catalog(host: string, name: string, namespace: string): void {
    const ports = PORTS.slice(0, this.#pick(1, 2, 3)).map((port) => {
      return { port, name: `p${port}`, protocol: PROTOCOLS[port] ?? "" };
    });
    if (this.#rarely(true, 20)) ports.push({ port: 53, name: "dns", protocol: "UDP" });
    const last = host.startsWith("*") ? 0 : ++this.#addresses;
    const [vip4, vip6] = last === 0 ? ["", ""] : [`240.240.0.${last}`, `2001:2::${last}`];
    const found = this.#rarely({ isDiscovered: true } as const);
    const service: CatalogService = { host, name, namespace, vip4, vip6, ports, ...found };
    this.#bodies.set(`2 ${host}`, { is: "service", service });
  }

  #service(name: string, namespace: string): void {
    this.#catalog(`${name}.${namespace}.mesh`, name, namespace);
    this.#endpoints(name, namespace);
  }

  #endpoints(name: string, namespace: string): void {
    const service = `${name}.${namespace}.mesh`;
    if (!this.#bodies.has(`2 ${service}`)) return;
    const endpoints = Array.from({ length: this.#pick(0, 1, 2, 3) }, (): CatalogEndpoint => {
      const at = this.#pick(...ADDRESSES.keys());
      return {
        address: ADDRESSES[at] ?? "",
        host: `vm-${at}`,
        workload: name,
        namespace,
        weight: 1,
        serviceAccount: this.#pick("app", name),
        hasAgent: !this.#rarely(true),
        labels: { app: name, version: this.#pick("v1", "v2") },
        ports: PORTS.map((port) => ({ port, targetPort: port })),
        ...this.#rarely({ otherAddresses: [this.#pick(...ADDRESSES)] }),
      };
    });
    this.#bodies.set(`2 ${service} endpoints`, { is: "endpoints", service, endpoints });
  }

  #entry(name: string, namespace: string): void {
    const host = this.#rarely("*.example", 10) ?? this.#pick(`${name}.example`, name);
    this.#catalog(host, host, namespace);
    const own = { endpoints: [{ address: this.#pick(...ADDRESSES) }] };
    this.#resource("ServiceEntry", `entry-${this.#pick(...NAMES)}`, namespace, {
      hosts: [host],
      ports: PORTS.map((number) => ({ number, name: `p${number}`, protocol: PROTOCOLS[number] })),
      ...(this.#rarely({ workloadSelector: { labels: { app: this.#pick(...NAMES) } } }) ?? own),
      resolution: this.#pick("STATIC", "STATIC", "NONE"),
      ...this.#rarely({ resolution: "DNS", endpoints: [{ address: "db.example.org" }] }),
      ...this.#rarely({ resolution: "DNS", endpoints: [{ address: this.#host() }] }),
      addresses: this.#rarely([this.#pick("10.0.0.6", "10.0.0.6", "10.0.0.4/30")], 3),
      exportTo: this.#exportTo(),
    });
  }

  #route(name: string, namespace: string): void {
    const to = (host: string) => ({ host, subset: this.#rarely("v1", 3), port: { number: 80 } });
    const host = this.#host(name);
    const route = [{ destination: to(this.#rarely(this.#host(), 3) ?? host) }];
    const delegate = { delegate: { name: `inner-${name}` } };
    if (this.#rarely(true))
      this.#resource("VirtualService", `inner-${name}`, namespace, { http: [{ route }] });
    this.#resource("VirtualService", `route-${name}`, namespace, {
      hosts: [this.#rarely("*.default.mesh", 30) ?? host],
      http: [this.#rarely(delegate) ?? { route, mirror: this.#rarely(to(this.#host())) }],
      gateways: this.#rarely(["default/edge"]),
      exportTo: this.#exportTo(),
    });
  }

  #exportTo(): string[] | undefined {
    return this.#rarely([this.#pick(".", ".", "default", "*")], 3);
  }

  #rule(name: string, namespace: string): void {
    this.#resource("DestinationRule", name, namespace, {
      host: this.#rarely("*.mesh", 10) ?? this.#host(name),
      subsets: [{ name: "v1", labels: { version: "v1" } }],
      trafficPolicy: this.#pick(
        { outlierDetection: { consecutive5xxErrors: 3 } },
        { tls: { mode: this.#pick("DISABLE", "ISTIO_MUTUAL") } },
      ),
      workloadSelector: this.#rarely({ matchLabels: { app: "w1" } }, 10),
      exportTo: this.#exportTo(),
    });
  }

  #workload(): void {
    const number = this.#pick(1, 2, 3);
    const service = this.#pick(...NAMES);
    const ports = [{ port: 80, targetPort: 8000 + number, protocol: "HTTP" }];
    const isKnown = number < 3 && this.#bodies.has(`2 ${service}.default.mesh`);
    const spec = {
      hosts: [HOST],
      serviceAccount: "app",
      process: { uid: 1_000 + number },
      ...(this.#rarely({ process: { agent: true } }) ??
        (isKnown ? { services: [{ name: service, ports }] } : {})),
    };
    const labels = { app: `w${number}`, ...this.#rarely({ "topology.istio.io/network": "x" }, 10) };
    this.#resource("Workload", `w${number}`, number < 3 ? "default" : "shop", spec, { labels });
  }

  #other(name: string, namespace: string): void {
    const targetRefs = [{ kind: "Service", group: "", name }];
    const server = { port: { number: 8080, name: "http", protocol: "HTTP" }, hosts: ["*"] };
    const listener = this.#rarely({ bind: "127.0.0.1", port: { number: 80, protocol: "HTTP" } });
    const [kind, spec, more] = this.#pick<readonly [string, object, object?]>(
      ["PeerAuthentication", { mtls: { mode: this.#pick("STRICT", "DISABLE") } }],
      ["AuthorizationPolicy", { targetRefs, rules: [{}] }],
      ["Gateway", { selector: { app: `w${this.#pick(1, 2)}` }, servers: [server] }],
      [
        "Sidecar",
        {
          egress: [{ hosts: [this.#pick("./*", `*/${this.#host()}`)], ...listener }],
          workloadSelector: this.#rarely({ labels: { app: "w1" } }, 3),
        },
      ],
      [
        "HTTPRoute",
        { parentRefs: targetRefs, rules: [{ backendRefs: [{ name: this.#host()[0], port: 80 }] }] },
      ],
      [
        "Rollout",
        { from: { host: name }, to: { host: this.#host()[0] }, steps: [10], stepDuration: "1m" },
        { status: { phase: "running", step: 0, weight: 10, sinceMs: 1, reason: "" } },
      ],
    );
    if (kind === "Gateway") this.#resource(kind, "edge", "default", spec);
    else this.#resource(kind, "one", namespace, spec, more);
  }
}
