// Two in-memory hosts, configured by YAML resources: `edge` serves Gateways, and `apps` runs the
// apps behind it. Each app responds with its workload's name and the request that it received.
// The query can make it fail: `status=N`, `delay=MS`, `reset`, or `stall` before the last byte.

import { readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Stream } from "#agent/base/net/net.ts";
import type { TlsSettings } from "#agent/base/net/tls-settings.ts";
import type { Problem } from "#agent/base/result.ts";
import { CONTENT_ENCODERS } from "#agent/os/compression/encoders.ts";
import { type Compiled, compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { ServerConnection } from "#agent/protocol/http2/server-connection.ts";
import type { DataPlaneConfig } from "#agent/proxy/connection/config.ts";
import { HTTP_FILTERS } from "#agent/proxy/filters/chain.ts";
import { installCompression } from "#agent/proxy/filters/compression/filter.ts";
import { type FilterFactory, LazyFilter } from "#agent/proxy/filters/factory.ts";
import { buildCatalog } from "#registry/catalog/embedded.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { type FixtureOptions, MeshFixture } from "#test/support/mesh/mesh-fixture.ts";
import { helloFor } from "#test/support/network/client-hello-bytes.ts";
import { cachedResources } from "#test/support/policy/cached-resources.ts";
import { enterGateway } from "./gateway-fixture.ts";

const HOSTS = { edge: "10.0.0.1", apps: "10.0.0.2" };

const LAZY_FILTERS = new Map<LazyFilter, FilterFactory>();
for (const filter of HTTP_FILTERS)
  if (filter instanceof LazyFilter && filter.load) LAZY_FILTERS.set(filter, await filter.load());

export const GATEWAY_WORKLOAD = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: edge, namespace: istio-system, labels: { istio: ingressgateway } }
spec: { hosts: [edge], serviceAccount: edge, process: { agent: true } }
---
`;
const appCalled = (name: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name}, labels: { app: ${name.split("-")[0]}, version: ${name.split("-")[1] ?? "v1"} } }
spec:
  hosts: [apps]
  serviceAccount: ${name}
  process: { user: ${name} }
  services: [{ name: ${name.split("-")[0]}, ports: [{ port: 80, targetPort: PORT, protocol: HTTP }] }]
---
`;

/** Parses YAML resources. Throws on any error. */
export function readAll(text: string): readonly ResourceDocument[] {
  return text.split(/^---\n/m).flatMap((document) => {
    const { resources, problems } = cachedResources(document);
    failIfAny(problems);
    return resources;
  });
}

function failIfAny(problems: readonly Problem[]): void {
  const errors = problems.filter(({ severity }) => severity === "error");
  if (errors.length > 0) throw new Error(JSON.stringify(errors));
}

export class GatewayMesh {
  readonly mesh: MeshFixture;
  readonly problems: Problem[] = [];
  /** The ClientHellos of the connections whose TLS the agent terminated. */
  readonly hellos: { readonly hello: Uint8Array; readonly terms: TlsSettings }[] = [];
  /** The certificate that clients present on request, as an element of x-forwarded-client-cert. */
  certificate: string | undefined;
  /** Requests that reached the apps. */
  readonly reached: { readonly app: string; readonly text: string; readonly isHttp2?: true }[] = [];
  #resources: readonly ResourceDocument[] = [];

  /**
   * Each of `apps` is `NAME` or `NAME-VERSION`. Apps with the same name back one service, on port
   * 80.
   */
  constructor(
    yaml: string,
    apps: readonly string[] = ["web"],
    config: Partial<DataPlaneConfig> = {},
    options: FixtureOptions = {},
  ) {
    this.mesh = new MeshFixture({
      network: { latencyMs: 0 },
      accessLog: "on",
      config,
      sharesConnections: true,
      ...options,
    });
    for (const { plane } of [this.mesh.client, this.mesh.server]) {
      for (const [filter, factory] of LAZY_FILTERS) filter.install(plane, factory);
      installCompression(plane, CONTENT_ENCODERS);
    }
    const declared = apps.map((name, i) => appCalled(name).replace("PORT", String(8_080 + i)));
    this.use(`${GATEWAY_WORKLOAD}${declared.join("")}${yaml}`);
    for (const { name, ports } of this.mesh.server.plane.view?.snapshot.workloads ?? [])
      for (const { appPort } of ports) this.listen(name, appPort);
  }

  /** Starts an app on host `apps`. It accepts HTTP/1.1 and cleartext HTTP/2. */
  listen(name: string, appPort: number): void {
    this.mesh.server.network.listen(appPort, (stream) => this.#serve(name, stream));
  }

  #serve(name: string, stream: Stream): void {
    const end = new TextEnd().attach(stream);
    end.onText = () => {
      const text = end.take();
      if (text.startsWith("PRI ")) return this.#serveHttp2(name, stream, text);
      this.reached.push({ app: name, text, ...(stream.http2Client && { isHttp2: true }) });
      if (/[?&]reset\b/.test(text)) return stream.reset();
      // A stream of HTTP/2 has one response, although its body arrives separately.
      if (stream.http2Client && !/^\S+ \S+ HTTP\/1\.1\r/.test(text)) return;
      const body = `${name}\n${text}`;
      const length = body.length + (/[?&]stall\b/.test(text) ? 1 : 0);
      const status = /[?&]status=(\d+)/.exec(text)?.[1] ?? 200;
      this.mesh.clock.after(Number(/[?&]delay=(\d+)/.exec(text)?.[1] ?? 0), () =>
        end.send(`HTTP/1.1 ${status} OK\r\ncontent-length: ${length}\r\n\r\n${body}`),
      );
    };
  }

  #serveHttp2(name: string, stream: Stream, received: string): void {
    const onVirtualConnection = (vconn: Stream): boolean => {
      this.#serve(name, vconn);
      return true;
    };
    const events = { onVirtualConnection, onActive() {}, onOver() {} };
    const bytes = Uint8Array.from(received, (letter) => letter.charCodeAt(0));
    new ServerConnection(this.mesh.server.plane.deps.http2, events, stream).onData(
      stream,
      bytes,
      0,
      bytes.length,
    );
  }

  /** Replaces all resources. */
  use(resources: string | readonly ResourceDocument[]): void {
    this.#resources = typeof resources === "string" ? readAll(resources) : resources;
    this.problems.length = 0;
    this.mesh.client.plane.swap(this.#compile("edge"));
    this.mesh.server.plane.swap(this.#compile("apps"));
  }

  get resources(): readonly ResourceDocument[] {
    return this.#resources;
  }

  #compile(host: keyof typeof HOSTS): Snapshot {
    const { snapshot, problems } = compileFor(host, HOSTS, this.#resources);
    if (host === "edge") this.problems.push(...problems);
    return snapshot;
  }

  /**
   * Connects an external client or, with `member`, a mesh client with that verified identity.
   * Returns undefined if no gateway listens on the port.
   */
  dial(port: number, from = "198.51.100.7", member?: string): TextEnd | undefined {
    const { plane } = this.mesh.client;
    const gateway = plane.view?.snapshot.gateways?.find(({ at }) => at.appPort === port);
    if (gateway === undefined) return undefined;
    const end = new TextEnd();
    const clientEnd = enterGateway(this.mesh.client, end, {
      address: from,
      port,
      bind: gateway.address,
      member,
      endTls: (transport, hello, terms, client) => {
        this.hellos.push({ hello, terms });
        // No real TLS runs: the bytes that follow stand for the decrypted stream.
        client.onEstablished(transport, terms.clients && this.certificate);
      },
    });
    return end.attach(clientEnd);
  }

  /** Sends `METHOD /path` with header lines, each after a `;`. Returns the raw response. */
  rawResponse(request: string, port = 80, serverName?: string, waitMs = 200): string {
    const [line, ...fields] = request.split(/\s*;\s*/);
    const client = this.dial(port);
    if (client === undefined) return "nobody listens";
    if (serverName !== undefined) {
      client.send(Uint8Array.from(helloFor(serverName)));
      this.mesh.clock.pass(10);
      if (client.closed !== undefined) return "refused";
    }
    return this.#exchange(client, `${line} HTTP/1.1`, fields, waitMs);
  }

  #exchange(client: TextEnd, line: string, fields: readonly string[], waitMs = 200): string {
    client.send(`${line}\r\n${fields.map((field) => `${field}\r\n`).join("")}\r\n`);
    this.mesh.clock.pass(waitMs);
    if (this.mesh.bugs.length > 0) throw this.mesh.bugs[0];
    return client.text;
  }

  /** Connects a Workload of host `edge` to a service's virtual address. */
  dialWithin(caller: string, service: string, port: number): TextEnd {
    const { snapshot } = this.mesh.client.plane.view ?? {};
    const index = snapshot?.workloads.findIndex(({ name }) => name === caller) ?? -1;
    const address = snapshot?.services.find(({ name }) => name === service)?.vip4 ?? "";
    const client = new TextEnd();
    return client.attach(this.mesh.client.dialOut({ address, port }, client, index));
  }

  /** Sends a request from a Workload of host `edge`, and returns the summary of the response. */
  responseWithin(caller: string, service: string, request: string, port = 80): string {
    const [line, ...fields] = request.split(/\s*;\s*/);
    const client = this.dialWithin(caller, service, port);
    return summaryOf(this.#exchange(client, `${line} HTTP/1.1`, fields));
  }

  /**
   * Returns a summary of the response: the status, then the app's name or the redirect target, as
   * in `200 web` or `301 https://a/b`.
   */
  response(request: string, port = 80, serverName?: string, waitMs?: number): string {
    return summaryOf(this.rawResponse(request, port, serverName, waitMs));
  }
}

/** Compiles the snapshot of one of the given hosts. Throws on any error. */
export function compileFor(
  host: string,
  hostAddresses: Readonly<Record<string, string>>,
  resources: readonly ResourceDocument[],
): Pick<Compiled, "snapshot" | "problems"> {
  const serviceAccounts = resources
    .filter(({ kind }) => kind === "Workload")
    .map((one) => `${one.metadata.namespace}/${readWorkload(one).serviceAccount}`);
  const hosts = Object.entries(hostAddresses).map(([name, address]) => ({
    name,
    serviceAccounts,
    addresses: [address],
  }));
  const catalog = buildCatalog({
    resources,
    hosts,
    reservations: [],
    discovered: [],
    nowMs: 0,
  });
  if (!catalog.ok) throw new Error(JSON.stringify(catalog.error));
  const { snapshot, problems } = compile({
    epoch: 1,
    version: 1,
    mesh: {
      trustDomain: "mesh",
      rootNamespace: "istio-system",
      outboundPolicy: "allow_any",
      gateways: ["spiffe://mesh/ns/istio-system/sa/edge"],
    },
    host: { name: host, addresses: [hostAddresses[host] ?? ""] },
    resources,
    ...catalog.value,
    slots: new SlotAllocator(0, 1_000).draft(),
    ports: new PortAllocator().draft(),
  });
  failIfAny(problems);
  return { snapshot, problems };
}

function summaryOf(text: string): string {
  if (!text.startsWith("HTTP/")) return text;
  const [head = "", body = ""] = text.split("\r\n\r\n");
  const status = head.slice(9, 12);
  const location = /\r\nlocation: (.*)/i.exec(head)?.[1];
  const detail = status === "200" ? (body.split("\n")[0] ?? "") : location;
  return [status, detail].filter(Boolean).join(" ");
}
