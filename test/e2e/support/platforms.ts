// Shared helpers of the platform tests (Mesos, Nomad, Kubernetes): a sources file for the server,
// and an app for tasks.
import { describe, expect } from "bun:test";
import { chmodSync, chownSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { resolve } from "node:path";
import type { MeshStatus, SourceStatus } from "#agent/api/operator/operator-api.ts";
import type { Service } from "#agent/policy/snapshot.ts";
import { isSkipped } from "#test/support/base/skip.ts";
import { ADDRESS, ADDRESS6, canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Mesh } from "./mesh.ts";
import { UID } from "./ports.ts";

/** The directory of `test/peers/platforms`. The large tier sets it. */
export const PLATFORMS = process.env["IRONMESH_PLATFORMS"];
/** Where `test/peers/containers` unpacks Docker and the CNI plugins. */
export const CONTAINERS = resolve(".cache/containers");

const NEEDS_PLATFORMS =
  PLATFORMS === undefined ? "needs IRONMESH_PLATFORMS=$(bash test/peers/platforms)" : undefined;

/** `describe`, skipped without the platforms or without privileges. */
export const describeOnPlatforms = async (
  suite: string,
): Promise<(name: string, tests: () => void) => void> =>
  describe.skipIf(isSkipped(suite, NEEDS_PLATFORMS) || !(await canRun(suite)));

/**
 * Responds with its name and the client's identity. `/call/HOST` returns the status and body of a
 * request to that host. `/break` and `/mend` switch `/health` off and on.
 * With FIRST_CALL, it requests that host once at its start, and `/first` returns the result.
 */
export const TASK_APP = `const http = require("http");
const { NAME, PORT = process.env.NOMAD_PORT_http } = process.env;
let isFine = true;
let first = "waiting";
if (process.env.FIRST_CALL)
  http.get("http://" + process.env.FIRST_CALL, { agent: false }, (answer) =>
    answer.once("data", (body) => (first = "first: " + answer.statusCode + " " + body)),
  ).on("error", (error) => (first = "first: " + error.code));
const server = http.createServer(({ url, headers }, response) => {
  if (url === "/break" || url === "/mend") isFine = url === "/mend";
  if (url === "/first") return response.end(first);
  if (url === "/health" && !isFine) response.statusCode = 500;
  const caller = /URI=.*\\/sa\\/([^;"]+)/.exec(headers["x-forwarded-client-cert"] ?? "")?.[1];
  if (!url.startsWith("/call/")) return response.end(NAME + " called by " + caller);
  http.get("http://" + url.slice(6), { agent: false }, (answer) => {
    response.write(answer.statusCode + " ");
    answer.pipe(response);
  }).on("error", (error) => response.end(error.code));
}).listen(Number(PORT), "0.0.0.0");`;

/**
 * A TaskWorkload that gives the Nomad job `name` a service account and a service of the same name.
 */
export const nomadRule = (name: string): string => `
---
apiVersion: ironmesh.dev/v1
kind: TaskWorkload
metadata: { name: ${name}, labels: { app: ${name} } }
spec:
  source: nomad
  nomad: { namespace: default, job: ${name} }
  serviceAccount: ${name}
  services: [{ name: ${name}, ports: [{ port: 80, protocol: HTTP, taskPort: http }] }]`;

/** Makes the workloads with that `app` label STRICT, and allows only these service accounts. */
export const onlyCallers = (app: string, ...accounts: readonly string[]): string => `
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: ${app} }
spec: { selector: { matchLabels: { app: ${app} } }, mtls: { mode: STRICT } }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: ${app} }
spec:
  selector: { matchLabels: { app: ${app} } }
  rules: [{ from: [{ source: { serviceAccounts: [${accounts.map((one) => `default/${one}`)}] } }] }]
`;

/** Files that the server's user reads. */
export class ServerFiles {
  readonly directory = mkdtempSync(`${tmpdir()}/ironmesh-platforms-`);

  constructor() {
    chmodSync(this.directory, 0o755);
  }

  /** Writes a file and returns its path. */
  write(name: string, content: string | object): string {
    const path = `${this.directory}/${name}`;
    writeFileSync(path, typeof content === "string" ? content : JSON.stringify(content), {
      mode: 0o600,
    });
    chownSync(path, UID.server, UID.server);
    return path;
  }

  remove(): void {
    rmSync(this.directory, { recursive: true, force: true });
  }
}

/** Repeats `poll` until its text contains `wanted`. On timeout the error shows the last text. */
export async function untilText(wanted: string, poll: () => Promise<string>, withinMs = 20_000) {
  let last = "";
  const isThere = async (): Promise<boolean> => {
    last = await poll().catch(String);
    if (!last.includes(wanted)) await new Promise((resolve) => setTimeout(resolve, 200));
    return last.includes(wanted);
  };
  await eventually(wanted, isThere, withinMs).catch((cause: unknown) => {
    throw new Error(`${cause}; the last text was: ${last}`);
  });
}

/**
 * Sends plaintext requests to a port of a host every 50 ms, from outside the mesh and from that host.
 * The result stops them, and returns the successful responses.
 */
export async function keepCallingPlain(mesh: Mesh, host: "a" | "b", port: number) {
  const script = `console.log("calling"); setInterval(() => require("http")
    .get("http://${ADDRESS[host]}:${port}", { agent: false, signal: AbortSignal.timeout(3000) },
      (answer) => console.log("status", answer.resume().statusCode)).on("error", () => {}), 50);`;
  const log = `plain-${port}`;
  const callers = (["c", host] as const).map((from) =>
    mesh.hosts.spawn(from, ["node", "-e", script], { uid: UID.outside, log }),
  );
  await untilText("calling\ncalling", async () => mesh.log(log));
  return (): string[] => {
    for (const caller of callers) caller.kill();
    return mesh.log(log).match(/status 200/g) ?? [];
  };
}

/** Sends a request as the workload `client` on host a. Returns `STATUS BODY`. */
export async function asClient(mesh: Mesh, url: string): Promise<string> {
  const { code, body } = await mesh.curl(url);
  return `${code} ${body}`;
}

export async function sourceOf(mesh: Mesh): Promise<SourceStatus | undefined> {
  return (JSON.parse(await mesh.meshctl("status", "-o", "json")) as MeshStatus).sources?.[0];
}

/** Waits until the server's metric counts these unprotected tasks, and checks `meshctl status`. */
export async function untilUnprotected(mesh: Mesh, count: number, reason = ""): Promise<void> {
  const token = readFileSync(`${mesh.stateOf("server")}/operator-token`, "utf8").trim();
  const curl = ["curl", "-sk", "--oauth2-bearer", token, `https://${ADDRESS.c}:15010/metrics`];
  await untilText(` ${count}\n`, async () => {
    const { stdout } = await mesh.hosts.run("c", curl, { uid: 0 });
    return /^ironmesh_server_unprotected_tasks .*\n/m.exec(stdout)?.[0] ?? "no such metric";
  });
  const { code, stderr } = await mesh.operate("status");
  expect(stderr).toContain(reason);
  expect(stderr.includes("error: TaskWorkload")).toBe(count > 0);
  if (count > 0) expect(code).toBe(1);
}

/** The port numbers of a service, as host a knows them. */
export async function servicePorts(mesh: Mesh, name: string): Promise<number[] | undefined> {
  const { stdout } = await mesh.withoutContext("a", "config", "services", "-o", "json");
  const services: readonly Service[] = JSON.parse(stdout);
  return services.find(({ names }) => names.includes(name))?.ports.map(({ port }) => port);
}

/**
 * Mesh hosts can reach a new task before its host has updated the rules. The config acknowledgement
 * follows that update.
 */
export const untilAcked = (mesh: Mesh): Promise<void> =>
  untilText("acked by all", async () => {
    const { stdout } = await mesh.operate("status", "-o", "json");
    const { version, hosts } = JSON.parse(stdout) as MeshStatus;
    return hosts.every(({ ackedVersion }) => ackedVersion === version) ? "acked by all" : stdout;
  });

/** Both hosts prove their IPv6 addresses just after their start, which makes further versions. */
export async function untilAddressesProven(mesh: Mesh): Promise<void> {
  for (const address of [ADDRESS6.a, ADDRESS6.b])
    await untilText(`"${address}"`, () => mesh.meshctl("host", "list", "-o", "json"));
  await untilAcked(mesh);
}
