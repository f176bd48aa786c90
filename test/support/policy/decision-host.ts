// A host that enforces the policies of one section of test/decisions. It runs the rows through the
// real compiler and data path.

import type { WorkloadSpec } from "../../../agent/api/ironmesh/workload.ts";
import { readResources } from "../../../agent/api/read-yaml.ts";
import type { ResourceDocument } from "../../../agent/api/schema/document.ts";
import { writeServerName } from "../../../agent/api/session/mesh-wire.ts";
import type { CatalogService } from "../../../agent/api/session/session.ts";
import type { Problem } from "../../../agent/base/result.ts";
import { compile } from "../../../agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "../../../agent/policy/compile/inputs/allocators.ts";
import { ALPN_HTTP, ALPN_OPAQUE } from "../../../agent/proxy/upstream/mesh-alpn.ts";
import { TextEnd } from "../base/text-stream.ts";
import { OK, respondEach } from "../http/one-hop.ts";
import { MeshFixture } from "../mesh/mesh-fixture.ts";
import { helloFor } from "../network/client-hello-bytes.ts";
import { keySetOf, Signer } from "../security/tokens.ts";
import type { DecisionCase, DecisionTables } from "./decision-table.ts";

const ADDRESS = "10.0.0.2";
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

/** The resources of a section, including its Workload. */
export async function resourcesOf(policies: string): Promise<readonly ResourceDocument[]> {
  let text = policies;
  for (const [placeholder, name = ""] of policies.matchAll(/KEYS OF ([\w-]+)/g))
    text = text.replace(placeholder, `'${keySetOf(await signerOf(name))}'`);
  if (!/^kind: Workload$/m.test(text)) text = `${WORKLOAD}---\n${text}`;
  const { resources, problems } = readResources(text, "the table");
  failIfAny(problems);
  return resources;
}

function failIfAny(problems: readonly Problem[]): void {
  const errors = problems.filter(({ severity }) => severity === "error");
  if (errors.length > 0) throw new Error(JSON.stringify(errors));
}

export class DecisionHost {
  readonly #mesh = new MeshFixture({ network: { latencyMs: 0 } });
  readonly #workload: ResourceDocument;
  readonly #services: NonNullable<WorkloadSpec["services"]>;
  readonly #identity: string;

  constructor(resources: readonly ResourceDocument[]) {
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
        end.onText = () => end.send(respond(end, 0) ?? "");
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
    const port = Number(testCase.port) || PORTS[isRead ? "HTTP" : kind];
    const caller = this.#dial(testCase.caller, port, isRead);
    if (isRead) caller.send(await this.#request(testCase, tables));
    else caller.send(kind === "TLS" ? Uint8Array.from(helloFor(name)) : "anything");
    const { clock, server } = this.#mesh;
    clock.pass(200);
    for (let i = 0; i < 100 && server.plane.context.pausedRequests > 0; i++) {
      await server.tokensVerified();
      clock.pass(1);
    }
    clock.pass(200);
    if (this.#mesh.bugs.length > 0) throw this.#mesh.bugs[0];
    if (isRead) return caller.text.slice(9, 12);
    if (caller.text === "ok") return "passed";
    return caller.text === "" && caller.closed !== undefined ? "refused" : "nothing";
  }

  #dial(caller: string, port: number, isRead: boolean): TextEnd {
    const end = new TextEnd();
    const { server } = this.#mesh;
    const [source = "", address = "10.0.0.9"] = caller.split(" from ");
    if (source === "plaintext") {
      const to = { address: ADDRESS, port };
      return end.attach(server.arrive(end, { address, to }));
    }
    const [account, namespace, trustDomain = "mesh"] = source.split("/").reverse();
    const service = this.#services.find(({ ports }) => ports.some((one) => one.port === port));
    const { name, namespace: own } = this.#workload.metadata;
    const called = { port, service: service?.name ?? "", workload: name, namespace: own };
    const mesh = {
      identity: `spiffe://${trustDomain}/ns/${namespace}/sa/${account}`,
      serverName: writeServerName(called),
      alpn: isRead ? ALPN_HTTP : ALPN_OPAQUE,
      as: this.#identity,
    };
    return end.attach(server.arrive(end, { address, mesh }));
  }

  async #request(testCase: DecisionCase, tables: DecisionTables): Promise<string> {
    const token = testCase.token === "-" ? "" : await this.#tokenOf(testCase.token, tables);
    const [line = "", ...fields] = testCase.request.replaceAll("TOKEN", token).split(/\s*;\s*/);
    if (!fields.some((field) => field.startsWith("host:"))) fields.unshift("host: server");
    if (token !== "" && !testCase.request.includes("TOKEN"))
      fields.push(`authorization: Bearer ${token}`);
    return `${line} HTTP/1.1\r\n${fields.join("\r\n")}\r\n\r\n`;
  }

  async #tokenOf(name: string, { tokens }: DecisionTables): Promise<string> {
    const row = tokens.get(name);
    if (row === undefined) throw new Error(`there is no token ${name}`);
    const nowSeconds = Math.floor(this.#mesh.clock.wallMs() / 1_000);
    const times = Object.entries(row.claims).flatMap(([claim, value]) =>
      ["exp", "nbf", "iat"].includes(claim) && typeof value === "number"
        ? [[claim, nowSeconds + value]]
        : [],
    );
    const signer = await signerOf(row.signer);
    return signer.sign({ ...row.claims, ...Object.fromEntries(times) });
  }
}
