// A host that runs the rules of one section of test/routes. It sends each row's request through the
// real compiler and data path, to apps that record it. The README.md of the tables describes the
// services.
import { readResources } from "#agent/api/read-yaml.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { CatalogEndpoint, CatalogService } from "#agent/api/session/session.ts";
import type { Problem } from "#agent/base/result.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { TableRow } from "#test/support/base/table-sections.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { MeshFixture } from "#test/support/mesh/mesh-fixture.ts";
import { helloFor } from "#test/support/network/client-hello-bytes.ts";

const CALLERS = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: page, namespace: default, labels: { app: page } }
spec: { hosts: [vm], serviceAccount: page, process: { user: page } }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: batch, namespace: jobs, labels: { app: batch } }
spec: { hosts: [vm], serviceAccount: batch, process: { user: batch } }
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: reviews, namespace: default }
spec:
  host: reviews
  subsets:
    - { name: v1, labels: { version: v1 } }
    - { name: v2, labels: { version: v2 } }
`;

export const PORTS = [
  { port: 9080, name: "", protocol: "HTTP" },
  { port: 80, name: "", protocol: "HTTP" },
  { port: 7070, name: "", protocol: "TCP" },
  { port: 8443, name: "", protocol: "TLS" },
  { port: 9090, name: "", protocol: "GRPC" },
  { port: 9091, name: "", protocol: "GRPC-WEB" },
];
export const APPS = [
  { name: "reviews-v1", service: "reviews", version: "v1" },
  { name: "reviews-v2", service: "reviews", version: "v2" },
  { name: "ratings", service: "ratings", version: "v1" },
] as const;
const SERVICES = ["reviews", "ratings"];
const APP_ADDRESS = "10.0.0.2";

export const vipOf = (service: string): string => `240.240.0.${SERVICES.indexOf(service) + 1}`;
const hostOf = (service: string): string => `${service}.default.mesh`;
/** Each app has its own port range, so that a port identifies its app. */
const appPort = (app: number, port: number): number => (app + 1) * 10_000 + (port % 10_000);

const services = SERVICES.map(
  (name): CatalogService => ({
    host: hostOf(name),
    name,
    namespace: "default",
    vip4: vipOf(name),
    vip6: "",
    ports: PORTS,
  }),
);
/** Where the apps listen. `app` is an index into APPS. */
export interface AppPlaces {
  readonly address: string;
  portOf(app: number, port: number): number;
}

const endpointsOf = (service: string, places: AppPlaces): CatalogEndpoint[] =>
  APPS.flatMap((app, i) =>
    app.service === service
      ? {
          address: places.address,
          host: "",
          workload: app.name,
          namespace: "default",
          serviceAccount: "",
          labels: { version: app.version },
          weight: 1,
          ports: PORTS.map(({ port }) => ({ port, targetPort: places.portOf(i, port) })),
          hasAgent: false,
        }
      : [],
  );

/** Adds the resources that all sections share. */
export const withCallers = (yaml: string): string => `${CALLERS}---\n${yaml}`;

export function rulesOf(yaml: string): readonly ResourceDocument[] {
  const { resources, problems } = readResources(withCallers(yaml), "the table");
  failIfAny(problems);
  return resources;
}

export const compileRules = (resources: readonly ResourceDocument[], places: AppPlaces): Snapshot =>
  compile({
    epoch: 1,
    version: 1,
    mesh: { trustDomain: "mesh", rootNamespace: "istio-system", outboundPolicy: "allow_any" },
    host: { name: "vm", addresses: ["10.0.0.1"] },
    resources,
    services,
    endpoints: new Map(SERVICES.map((name) => [hostOf(name), endpointsOf(name, places)])),
    slots: new SlotAllocator(0, 1_000).draft(),
    ports: new PortAllocator().draft(),
  }).snapshot;

function failIfAny(problems: readonly Problem[]): void {
  const errors = problems.filter(({ severity }) => severity === "error");
  if (errors.length > 0) throw new Error(JSON.stringify(errors));
}

/** A message that one end received: start line, header fields and body. */
export interface Seen {
  readonly what: string;
  readonly fields: ReadonlyMap<string, readonly string[]>;
  readonly body: string;
  readonly afterMs: number;
  /** The service port through which the app was reached. */
  readonly port?: number;
}

const NOTHING_MS = 20_000;
const STEP_MS = 50;
/** Time for messages that are still in flight when the client has its response. */
const REST_MS = 500;

export class RouteHost {
  readonly #mesh = new MeshFixture({ network: { latencyMs: 0 } });
  #requests: Seen[] = [];
  #responses: readonly string[] = [];
  #startMs = 0;

  constructor(resources: readonly ResourceDocument[]) {
    this.#mesh.swapClient({
      pathNormalization: undefined,
      ...compileRules(resources, { address: APP_ADDRESS, portOf: appPort }),
    });
    for (const [i, { name }] of APPS.entries())
      for (const { port, protocol } of PORTS)
        this.#listen({ app: name, port }, appPort(i, port), protocol);
  }

  /** Sends a row's request. Returns the messages that the apps and the client received. */
  send({ row }: TableRow): { readonly apps: readonly Seen[]; readonly client: Seen | undefined } {
    const { caller = "page", request = "", port = "", service = "reviews" } = row;
    this.#requests = [];
    this.#responses = (row["app answers"] || "200").split(" then ");
    const client = new TextEnd();
    const [kind = "", name] = request.split(" ");
    const isHttp = kind !== "TCP" && kind !== "TLS";
    const to = {
      address: vipOf(service),
      port: Number(port) || (isHttp ? 9080 : kind === "TLS" ? 8443 : 7070),
    };
    const { snapshot } = this.#mesh.client.plane.view ?? {};
    const workload = snapshot?.workloads.findIndex((one) => one.name === caller) ?? -1;
    this.#startMs = this.#mesh.clock.nowMs();
    client.attach(this.#mesh.client.dialOut(to, client, workload < 0 ? "none" : workload));
    if (kind === "TLS") client.send(Uint8Array.from(helloFor(name)));
    else client.send(isHttp ? requestText(request, service) : "anything");
    const seen = this.#wait(client, isHttp);
    this.#mesh.clock.pass(REST_MS);
    client.stream?.reset();
    this.#mesh.clock.pass(REST_MS);
    if (this.#mesh.bugs.length > 0) throw this.#mesh.bugs[0];
    return { apps: this.#requests, client: seen };
  }

  #wait(client: TextEnd, isHttp: boolean): Seen | undefined {
    for (let ms = 0; ms < NOTHING_MS; ms += STEP_MS) {
      this.#mesh.clock.pass(STEP_MS);
      if (client.text !== "" || client.closed !== undefined) break;
    }
    if (client.text === "") return undefined;
    return isHttp ? seenIn(client.text, ms(this.#mesh, this.#startMs)) : plain(client.text);
  }

  #listen(
    { app, port }: { readonly app: string; readonly port: number },
    at: number,
    protocol: string,
  ): void {
    this.#mesh.server.network.listen(at, (stream) => {
      const end = new TextEnd().attach(stream);
      end.onText = () => {
        if (protocol !== "HTTP") {
          this.#requests.push({ ...plain(`${app} ${protocol}`), port });
          end.take();
          end.send("ok");
          return;
        }
        for (let text = wholeIn(end.text); text !== undefined; text = wholeIn(end.text)) {
          end.text = end.text.slice(text.length);
          const afterMs = this.#mesh.clock.nowMs() - this.#startMs;
          const { what, fields, body } = seenIn(text, afterMs);
          this.#requests.push({ what: `${app} ${what}`, fields, body, afterMs, port });
          const response =
            this.#responses[this.#requests.length - 1] ?? this.#responses.at(-1) ?? "200";
          if (response !== "nothing") end.send(responseText(response, text.startsWith("HEAD ")));
        }
      };
    });
  }
}

const ms = (mesh: MeshFixture, startMs: number): number => mesh.clock.nowMs() - startMs;
const plain = (what: string): Seen => ({ what, fields: new Map(), body: "", afterMs: 0 });

/** `GET /path; name: value; body: text`. */
function requestText(request: string, service: string): string {
  const [line = "", ...parts] = request.split(/\s*;\s+/);
  const body = parts.find((part) => part.startsWith("body: "))?.slice(6);
  const fields = parts.filter((part) => !part.startsWith("body: "));
  if (!fields.some((field) => field.startsWith("host:"))) fields.unshift(`host: ${service}`);
  if (body !== undefined) fields.push(`content-length: ${body.length}`);
  return `${line} HTTP/1.1\r\n${fields.join("\r\n")}\r\n\r\n${body ?? ""}`;
}

/** `STATUS; name: value`. */
function responseText(response: string, isHead: boolean): string {
  const [status = "", ...fields] = response.split(/\s*;\s+/);
  return [`HTTP/1.1 ${status} `, ...fields, "content-length: 2", "", isHead ? "" : "ok"].join(
    "\r\n",
  );
}

/** The first complete message, including its body. */
function wholeIn(text: string): string | undefined {
  const end = text.indexOf("\r\n\r\n") + 4;
  if (end < 4) return undefined;
  const length = Number(/\r\ncontent-length: *(\d+)/i.exec(text.slice(0, end))?.[1] ?? 0);
  return text.length < end + length ? undefined : text.slice(0, end + length);
}

function seenIn(text: string, afterMs: number): Seen {
  const end = text.indexOf("\r\n\r\n");
  const [line = "", ...lines] = text.slice(0, end).split("\r\n");
  const fields = Map.groupBy(lines, (field) => field.slice(0, field.indexOf(":")).toLowerCase());
  return {
    what: line.startsWith("HTTP/") ? (line.split(" ")[1] ?? "") : line.replace(/ HTTP\/1.1$/, ""),
    fields: new Map(
      [...fields].map(([name, all]) => [
        name,
        all.map((field) => field.slice(field.indexOf(":") + 1).trim()),
      ]),
    ),
    body: text.slice(end + 4),
    afterMs,
  };
}
