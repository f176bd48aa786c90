// A real Consul server for tests, on loopback only. It has its own process, ports and data
// directory, and optionally ACLs or TLS.
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { request as httpRequest } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import type { ConsulAccess } from "#agent/io/consul/access.ts";
import { pathOf } from "#cli/demo/parts/system-programs.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { isSkipped } from "#test/support/base/skip.ts";

const READY_WITHIN_MS = 120_000;

const CACHED = join(import.meta.dirname, "../../../.cache/consul/consul");
const EXECUTABLE = [process.env["IRONMESH_CONSUL"], pathOf("consul"), CACHED].find(
  (path) => path && existsSync(path),
);
const NEEDS_CONSUL = "needs consul (bash test/peers/consul)";

/** The path of Consul, in the order in which `test/peers/consul` looks. Throws if it is missing. */
export function consulExecutable(): string {
  if (!EXECUTABLE) throw new Error(`this test ${NEEDS_CONSUL}`);
  return EXECUTABLE;
}

/** The condition for `skipIf`. */
export const lacksConsul = (): boolean =>
  isSkipped("Consul", EXECUTABLE ? undefined : NEEDS_CONSUL);

export interface TestConsulOptions {
  /** Enables ACLs, with default deny and a bootstrap token. */
  readonly hasAcl?: boolean;
  /** Enables ACLs like `hasAcl`, with a token that all agents of a cluster share. */
  readonly managementToken?: string;
  /** PEM files for its HTTPS port. With `clientCa`, it requires client certificates. */
  readonly tls?: { readonly certificate: string; readonly key: string; readonly clientCa?: string };
  /** Default: consulExecutable(). */
  readonly executable?: string;
  /** Further keys of the agent's configuration. */
  readonly config?: { readonly ports?: object; readonly [key: string]: unknown };
}

export class TestConsul {
  readonly url: string;
  readonly httpsUrl: string;
  readonly unixUrl: string;
  readonly access: ConsulAccess;
  readonly #directory: string;
  readonly #options: TestConsulOptions;
  #child: ChildProcess | undefined;
  /** With hasAcl: a token with all permissions. */
  managementToken: string | undefined;

  private constructor(ports: readonly number[], options: TestConsulOptions) {
    const [http = 0, https = 0, server = 0, serf = 0] = ports;
    this.url = `http://127.0.0.1:${http}`;
    this.httpsUrl = `https://127.0.0.1:${https}`;
    this.#options = options;
    this.#directory = mkdtempSync(join(tmpdir(), "ironmesh-consul-"));
    this.unixUrl = `unix://${this.#directory}/http`;
    this.access = { url: this.url };
    const { tls, hasAcl, managementToken } = options;
    this.managementToken = managementToken;
    const tokens = { master: managementToken, agent: managementToken };
    writeFileSync(
      join(this.#directory, "consul.json"),
      JSON.stringify({
        server: true,
        bootstrap_expect: 1,
        node_name: "consul-1",
        data_dir: join(this.#directory, "data"),
        bind_addr: "127.0.0.1",
        client_addr: "127.0.0.1",
        ...(tls && { addresses: { http: `127.0.0.1 ${this.unixUrl}` } }),
        performance: { raft_multiplier: 1 },
        ...options.config,
        ports: {
          http,
          https: tls === undefined ? -1 : https,
          server,
          serf_lan: serf,
          serf_wan: -1,
          dns: -1,
          grpc: -1,
          ...options.config?.ports,
        },
        disable_update_check: true,
        leave_on_terminate: false,
        ui: false,
        ...(tls === undefined
          ? {}
          : {
              cert_file: tls.certificate,
              key_file: tls.key,
              ca_file: tls.clientCa,
              verify_incoming_https: tls.clientCa !== undefined,
            }),
        ...(hasAcl === true || managementToken !== undefined
          ? {
              acl: {
                enabled: true,
                default_policy: "deny",
                enable_token_persistence: true,
                tokens,
              },
            }
          : {}),
      }),
    );
  }

  /** Resolves once it has a leader. */
  static async start(options: TestConsulOptions = {}): Promise<TestConsul> {
    const consul = new TestConsul(await Promise.all(Array.from({ length: 4 }, freePort)), options);
    await consul.resume();
    if (options.hasAcl === true) await consul.#bootstrap();
    return consul;
  }

  /** Starts or restarts Consul on its existing data. */
  async resume(): Promise<void> {
    const child = spawn(
      this.#options.executable ?? consulExecutable(),
      ["agent", `-config-file=${join(this.#directory, "consul.json")}`],
      { stdio: ["ignore", "pipe", "pipe"] },
    );
    this.#child = child;
    let output = "";
    for (const stream of [child.stdout, child.stderr])
      stream.on("data", (text: Buffer) => {
        output = (output + text.toString()).slice(-4_000);
      });
    const deadline = performance.now() + READY_WITHIN_MS;
    while (!(await this.#hasLeader())) {
      if (child.exitCode !== null || performance.now() > deadline)
        throw new Error(`Consul did not come up: ${output.slice(-600)}`);
      await new Promise((resolve) => setTimeout(resolve, 200));
    }
  }

  /** Sends SIGKILL. Acknowledged writes must still exist after resume(). */
  kill(): Promise<void> {
    return this.#end("SIGKILL");
  }

  /** Sends SIGSTOP: connections are accepted and get no response. */
  pause(): void {
    this.#child?.kill("SIGSTOP");
  }
  unpause(): void {
    this.#child?.kill("SIGCONT");
  }

  async stop(): Promise<void> {
    await this.#end("SIGKILL");
    rmSync(this.#directory, { recursive: true, force: true });
  }

  /** Restarts Consul with an empty data directory. */
  async wipe(): Promise<void> {
    await this.kill();
    rmSync(join(this.#directory, "data"), { recursive: true, force: true });
    await this.resume();
  }

  /** Runs `consul snapshot save` or `consul snapshot restore`, on one file. */
  async snapshot(verb: "save" | "restore"): Promise<void> {
    const args = ["snapshot", verb, `-http-addr=${this.url}`, join(this.#directory, "snapshot")];
    await promisify(execFile)(this.#options.executable ?? consulExecutable(), args);
  }

  /** Sends a request to Consul's HTTP API. Throws unless the status is 2xx. */
  async request<T>(method: string, path: string, body?: unknown): Promise<T> {
    const json = body === undefined ? undefined : JSON.stringify(body);
    const { status, text } = await exchange(this.url, method, path, json, this.managementToken);
    if (status < 200 || status > 299) throw new Error(`${method} ${path}: ${status} ${text}`);
    return (text === "" ? undefined : JSON.parse(text)) as T;
  }

  /** Sets a key to this text. */
  async putText(key: string, text: string): Promise<void> {
    const { status } = await exchange(this.url, "PUT", `/v1/kv/${key}`, text, this.managementToken);
    if (status !== 200) throw new Error(`PUT ${key}: ${status}`);
  }

  async #hasLeader(): Promise<boolean> {
    try {
      const { text } = await exchange(this.url, "GET", "/v1/status/leader");
      if (!/:\d+/.test(text)) return false;
      if (this.#options.hasAcl === true) return true; // With ACLs the catalog is not visible without a token.
      const nodes = await exchange(
        this.url,
        "GET",
        "/v1/catalog/nodes?consistent",
        undefined,
        this.managementToken,
      );
      return nodes.text.includes("consul-1");
    } catch {
      return false; // Consul is not listening yet.
    }
  }

  async #bootstrap(): Promise<void> {
    const deadline = performance.now() + READY_WITHIN_MS;
    while (this.managementToken === undefined) {
      const { status, text } = await exchange(this.url, "PUT", "/v1/acl/bootstrap");
      if (status === 200)
        this.managementToken = (JSON.parse(text) as { SecretID: string }).SecretID;
      else if (performance.now() > deadline) throw new Error(`no ACL bootstrap: ${text}`);
      else await new Promise((resolve) => setTimeout(resolve, 50));
    }
    await this.request("PUT", "/v1/agent/token/agent", { Token: this.managementToken });
  }

  /** Creates a token with these ACL rules. */
  async tokenFor(name: string, rules: string): Promise<string> {
    await this.request("PUT", "/v1/acl/policy", { Name: name, Rules: rules });
    const token = { Policies: [{ Name: name }] };
    const made = await this.request<{ SecretID: string }>("PUT", "/v1/acl/token", token);
    return made.SecretID;
  }

  #end(signal: "SIGKILL"): Promise<void> {
    const child = this.#child;
    this.#child = undefined;
    if (child === undefined || child.exitCode !== null || child.signalCode !== null)
      return Promise.resolve();
    return new Promise((resolve) => {
      child.once("exit", () => resolve());
      child.kill(signal);
    });
  }
}

function exchange(
  url: string,
  method: string,
  path: string,
  body?: string,
  token?: string,
): Promise<{ status: number; text: string }> {
  return new Promise((resolve, reject) => {
    const headers = token === undefined ? {} : { "x-consul-token": token };
    const outgoing = httpRequest(
      url + path,
      { method, headers, agent: false, timeout: 5_000 },
      (incoming) => {
        let text = "";
        incoming.on("data", (chunk: Buffer) => {
          text += chunk.toString();
        });
        incoming.on("end", () => resolve({ status: incoming.statusCode ?? 0, text }));
        incoming.on("error", reject);
      },
    );
    outgoing.on("timeout", () => outgoing.destroy(new Error("no response in time")));
    outgoing.on("error", reject);
    outgoing.end(body);
  });
}
