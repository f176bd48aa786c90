// The two hosts of test/support/mesh/document-mesh.ts with tracers, an app behind `server`, and a receiver of OTLP/JSON at `otel.example`.
import { expect } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { ExternalTraceLimiter } from "#agent/proxy/telemetry/external-traces.ts";
import { OtlpExporter } from "#agent/proxy/telemetry/otlp-exporter.ts";
import { Tracer } from "#agent/proxy/telemetry/tracer.ts";
import { bytesOfLatin1 } from "#test/support/http/naive-http1.ts";
import { OK } from "#test/support/http/one-hop.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { serve } from "#test/support/mesh/external-service.ts";
import type { Host } from "#test/support/mesh/mesh-fixture.ts";
import { type SeenSpan, spansIn } from "./otlp-spans.ts";

/** `more`: further fields of the provider `otel`, each after a comma. */
export const providerDocuments = (more = "", service = "otel.example"): string => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: otel }
spec:
  hosts: [otel.example]
  resolution: STATIC
  ports: [{ number: 80, name: http, protocol: HTTP }]
  endpoints: [{ address: 192.0.2.9 }]
---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  extensionProviders:
    - { name: otel, opentelemetry: { service: ${service}, port: 80, http: { encoding: JSON } ${more} } }
`;

/** `ref`: `NAMESPACE/NAME`. `spec`: its fields on one line. */
export const telemetryDocument = (ref: string, spec: string): string => `---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: { namespace: ${ref.replace("/", ", name: ")} }
spec: { ${spec} }
`;

/** The mesh's Telemetry. `more`: further fields of its entry, each after a comma. */
export const sampling = (percent: number, more = ""): string =>
  telemetryDocument(
    "istio-system/mesh",
    `tracing: [{ providers: [{ name: otel }], randomSamplingPercentage: ${percent} ${more} }]`,
  );

export class TracedMesh extends DocumentMesh {
  /** The exporter of the client's host, then that of the server's. */
  readonly exporters = [this.client, this.server].map((host, i) => this.#trace(host, i));
  /** All spans that reached the receiver, regardless of its response. */
  readonly spans: SeenSpan[] = [];
  readonly exportedAtMs: number[] = [];
  /** The receiver's response. Undefined: it never responds. */
  receiverResponse: string | undefined = OK;
  appResponse = OK;
  /** Heads of the requests that reached the app. */
  readonly heads: string[] = [];

  constructor(documents: string, provider = providerDocuments()) {
    super(provider + documents, { network: { latencyMs: 1 } });
    const app: Parameters<typeof serve>[2] = (end) => {
      const heads = end.text.split("\r\n\r\n");
      end.text = heads.pop() ?? "";
      for (const head of heads) this.heads.push(`${head}\r\n`);
      return heads.length > 0 ? this.appResponse.repeat(heads.length) : undefined;
    };
    serve(this, 8080, app, "10.0.0.2");
    serve(this, 80, (end) => this.#receive(end), "192.0.2.9");
  }

  #trace({ plane }: Host, seed: number): OtlpExporter {
    const exporter = new OtlpExporter(plane);
    const environment = new Map([
      ["ZONE", "north"],
      ["OTEL_RESOURCE_ATTRIBUTES", "team=a%2Cb+c, service.name=other"],
    ]);
    plane.context.traceGate = new ExternalTraceLimiter(plane.deps);
    plane.context.tracer = new Tracer({
      proxy: plane,
      exporter,
      random: new SeededRandom(seed + 10),
      preciseWallMs: () => this.clock.wallMs(),
      variable: (name) => environment.get(name),
    });
    return exporter;
  }

  #receive(end: { text: string; take(): string }): string | undefined {
    const start = end.text.indexOf("\r\n\r\n") + 4;
    const length = Number(/content-length: (\d+)/.exec(end.text)?.[1]);
    if (start < 4 || end.text.length !== start + length) return undefined;
    const body = bytesOfLatin1(end.take().slice(start));
    this.spans.push(...spansIn(new TextDecoder("utf-8", { fatal: true }).decode(body)));
    this.exportedAtMs.push(this.clock.nowMs());
    return this.receiverResponse;
  }

  /**
   * Sends a request from `client` to `server`, and waits for the spans. Returns the head that the
   * app received. `lines` are Latin-1 header lines without CRLF.
   */
  request(lines: readonly string[] = [], { target = "/", times = 1, waitMs = 1_500 } = {}): string {
    const client = this.dial("server.default.mesh", 80);
    const head = [`GET ${target} HTTP/1.1`, "host: server", ...lines, "", ""].join("\r\n");
    client.send(bytesOfLatin1(head.repeat(times)));
    this.clock.pass(waitMs + 10 * times);
    expect(this.bugs).toEqual([]);
    return this.heads.at(-1) ?? "";
  }

  /** Clears the spans, and returns the last of each side. */
  take(): { client: SeenSpan | undefined; server: SeenSpan | undefined } {
    const spans = this.spans.splice(0);
    const [client, server] = [3, 2].map((kind) => spans.findLast((span) => span.kind === kind));
    return { client, server };
  }
}

/** The trace headers of a head, sorted. */
export const traceLines = (head: string): string[] =>
  (head.match(/^(?:trace|b3|x-b3).*/gim) ?? []).sort();
