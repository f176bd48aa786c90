// A host that enforces the policies of one section of test/decisions. It runs the rows through the
// real compiler and data path.

import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { readResources } from "#agent/api/read-yaml.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { writeServerName } from "#agent/api/session/mesh-wire.ts";
import type { CatalogService } from "#agent/api/session/session.ts";
import type { Problem } from "#agent/base/result.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import { ALPN_HTTP, ALPN_OPAQUE } from "#agent/proxy/upstream/mesh-alpn.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { OK, respondEach } from "#test/support/http/one-hop.ts";
import { MeshFixture } from "#test/support/mesh/mesh-fixture.ts";
import { helloFor } from "#test/support/network/client-hello-bytes.ts";
import { LastCall } from "#test/support/replay/last-call.ts";
import { keySetOf, Signer } from "#test/support/security/tokens.ts";
import type { DecisionCase, DecisionTables, TokenRow } from "./decision-table.ts";

export const ADDRESS = "10.0.0.2";
const PORTS = { HTTP: 8080, TCP: 7070, TLS: 8443 };
/**
 * The default Workload, for sections that declare none. The README.md of the tables describes it.
 */
const WORKLOAD = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: server, namespace: default, labels: { app: server } }
spec:
  hosts: [vm]
  serviceAccount: server
  process: { user: server }
  services:
    - name: server
      ports:
        - { port: 8080, protocol: HTTP }
        - { port: 7070, protocol: TCP }
        - { port: 8443, protocol: TLS }
    - name: admin
      ports:
        - { port: 9090, protocol: HTTP }
        - { port: 7071, protocol: TCP }
`;

const signers = new Map<string, Promise<Signer>>();
function signerOf(name: string): Promise<Signer> {
  const found = signers.get(name) ?? Signer.make("ES256", name);
  signers.set(name, found);
  return found;
}

/** The YAML of a section with its key sets and its Workload. */
export async function completed(policies: string): Promise<string> {
  let text = policies;
  for (const [placeholder, name = ""] of policies.matchAll(/KEYS OF ([\w-]+)/g))
    text = text.replace(placeholder, `'${keySetOf(await signerOf(name))}'`);
  return /^kind: Workload$/m.test(text) ? text : `${WORKLOAD}---\n${text}`;
}

/** The resources of a section, including its Workload. */
export async function resourcesOf(policies: string): Promise<readonly ResourceDocument[]> {
  const { resources, problems } = readResources(await completed(policies), "the table");
  failIfAny(problems);
  return resources;
}

function failIfAny(problems: readonly Problem[]): void {
  const errors = problems.filter(({ severity }) => severity === "error");
  if (errors.length > 0) throw new Error(JSON.stringify(errors));
}

export class DecisionHost {
  readonly lastCall: LastCall;
  readonly #mesh: MeshFixture;
  readonly #workload: ResourceDocument;
  readonly #services: NonNullable<WorkloadSpec["services"]>;
  readonly #identity: string;
  #received = "";

  constructor(
    resources: readonly ResourceDocument[],
    mesh = new MeshFixture({ network: { latencyMs: 0 } }),
  ) {
    this.#mesh = mesh;
    this.lastCall = new LastCall(mesh.server.plane);
    const workload = resources.find(({ kind }) => kind === "Workload");
    if (workload === undefined) throw new Error("nobody is asked: there is no Workload");
    this.#workload = workload;
    this.#services = (workload.spec as WorkloadSpec).services ?? [];
    const { snapshot, problems } = compile({
      epoch: 1,
      version: 1,
      mesh: { trustDomain: "mesh", rootNamespace: "istio-system", outboundPolicy: "allow_any" },
      host: { name: "vm", addresses: [ADDRESS] },
      resources,
      services: this.#catalog(),
      endpoints: new Map(),
      slots: new SlotAllocator(0, 1_000).draft(),
      ports: new PortAllocator().draft(),
    });
    failIfAny(problems);
    this.#identity = snapshot.workloads[0]?.identity ?? "";
    this.#mesh.swapServer(snapshot);
    for (const { appPort, protocol } of snapshot.workloads[0]?.ports ?? []) {
      const respond = protocol === "http" ? respondEach(OK) : () => "ok";
      this.#mesh.server.network.listen(appPort, (stream) => {
        const end = new TextEnd().attach(stream);
        let seen = 0;
        end.onText = () => {
          this.#received += end.text.slice(seen);
          seen = end.text.length;
          end.send(respond(end, 0) ?? "");
        };
      });
    }
  }

  #catalog(): CatalogService[] {
    const { namespace } = this.#workload.metadata;
    return this.#services.map(({ name, ports }, i) => ({
      host: `${name}.${namespace}.mesh`,
      name,
      namespace,
      vip4: `240.240.0.${i + 1}`,
      vip6: `2001:2::${i + 1}`,
      ports: ports.map(({ port, protocol = "" }) => ({ port, name: "", protocol })),
    }));
  }

  /** Returns the HTTP status. For other protocols it returns `passed`, `refused` or `nothing`. */
  async outcomeOf(testCase: DecisionCase, tables: DecisionTables): Promise<string> {
    const [kind = "", name] = testCase.request.split(" ");
    const isRead = kind !== "TCP" && kind !== "TLS";
    const [line, ...fields] = (await requestCellOf(testCase, tables)).split(/\s*;\s*/);
    const opaque = kind === "TLS" ? Uint8Array.from(helloFor(name)) : "anything";
    const bytes = isRead ? `${line} HTTP/1.1\r\n${fields.join("\r\n")}\r\n\r\n` : opaque;
    const { client } = await this.send(testCase.caller, portOf(testCase), bytes, isRead);
    if (isRead) return client.text.slice(9, 12);
    if (client.text === "ok") return "passed";
    return client.text === "" && client.closed !== undefined ? "refused" : "nothing";
  }

  /** Sends bytes on a new connection. Returns the client's end, and the text that the app received. */
  async send(
    caller: string,
    port: number,
    bytes: string | Uint8Array,
    isHttp: boolean,
  ): Promise<{ readonly client: TextEnd; readonly app: string }> {
    const { clock, server } = this.#mesh;
    clock.wallAheadMs += Date.now() - clock.wallMs(); // Tokens have real times.
    this.#received = "";
    const client = this.#dial(caller, port, isHttp);
    client.send(bytes);
    clock.pass(200);
    for (let i = 0; i < 100 && server.plane.context.pausedRequests > 0; i++) {
      await server.tokensVerified();
      clock.pass(1);
    }
    clock.pass(200);
    if (this.#mesh.bugs.length > 0) throw this.#mesh.bugs[0];
    return { client, app: this.#received };
  }

  #dial(caller: string, port: number, isRead: boolean): TextEnd {
    const end = new TextEnd();
    const { server } = this.#mesh;
    const { identity, address } = callerOf(caller);
    if (identity === undefined) {
      const to = { address: ADDRESS, port };
      return end.attach(server.arrive(end, { address, to }));
    }
    const service = this.#services.find(({ ports }) => ports.some((one) => one.port === port));
    const { name, namespace: own } = this.#workload.metadata;
    const called = { port, service: service?.name ?? "", workload: name, namespace: own };
    const mesh = {
      identity,
      serverName: writeServerName(called),
      alpn: isRead ? ALPN_HTTP : ALPN_OPAQUE,
      as: this.#identity,
    };
    return end.attach(server.arrive(end, { address, mesh }));
  }
}

/** Parses the column `caller`. `identity` is undefined for a plaintext client. */
export function callerOf(cell: string): { readonly identity?: string; readonly address: string } {
  const [source = "", address = "10.0.0.9"] = cell.split(" from ");
  if (source === "plaintext") return { address };
  const [account, namespace, trustDomain = "mesh"] = source.split("/").reverse();
  return { identity: `spiffe://${trustDomain}/ns/${namespace}/sa/${account}`, address };
}

export function portOf({ port, request }: DecisionCase): number {
  const [kind] = request.split(" ");
  return Number(port) || PORTS[kind === "TCP" || kind === "TLS" ? kind : "HTTP"];
}

/** The column `request`, with a host and the signed token. */
export async function requestCellOf(
  testCase: DecisionCase,
  tables: DecisionTables,
): Promise<string> {
  const row = tables.tokens.get(testCase.token);
  if (row === undefined && testCase.token !== "-")
    throw new Error(`there is no token ${testCase.token}`);
  const token = row === undefined ? "" : await tokenOf(row);
  const [line = "", ...fields] = testCase.request.replaceAll("TOKEN", token).split(/\s*;\s*/);
  if (!fields.some((field) => field.startsWith("host:"))) fields.unshift("host: server");
  if (token !== "" && !testCase.request.includes("TOKEN"))
    fields.push(`authorization: Bearer ${token}`);
  return [line, ...fields].join("; ");
}

export async function tokenOf(row: TokenRow): Promise<string> {
  const nowSeconds = Math.floor(Date.now() / 1_000);
  const times = Object.entries(row.claims).flatMap(([claim, value]) =>
    ["exp", "nbf", "iat"].includes(claim) && typeof value === "number"
      ? [[claim, nowSeconds + value]]
      : [],
  );
  const signer = await signerOf(row.signer);
  return signer.sign({ ...row.claims, ...Object.fromEntries(times) });
}
