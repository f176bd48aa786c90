// A real config server whose absence timers a test advances, and hosts that join it with group
// tokens.

import { readFileSync } from "node:fs";
import type { HostsResponse } from "#agent/api/operator/operator-api.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { parseJoinToken } from "#agent/api/session/join-token.ts";
import type { JoinResponse } from "#agent/api/session/session.ts";
import type { Timers } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { createCsr } from "#agent/pki/x509.ts";
import type { RegistryConfig } from "#registry/core/config.ts";
import { ABSENCE_CHECK_MS } from "#registry/hosts/absent-hosts.ts";
import type { TokenRequest } from "#registry/hosts/token-routes.ts";
import { type Registry, startRegistry } from "#registry/registry.ts";
import { apiRequest, type Credentials, TestAgent } from "./config-server-client.ts";

export const TRUST_DOMAIN = "mesh.test";
/** Shorter than the gap that the server treats as a stall. */
const STEP_MS = 10_000;

export class GroupServer {
  registry!: Registry;
  operator = "";
  #aheadMs = 0;
  readonly #polls = new Set<() => unknown>();
  readonly #agents: TestAgent[] = [];

  static async start(stateDir: string, more: Partial<RegistryConfig> = {}): Promise<GroupServer> {
    const server = new GroupServer();
    const [clock, real] = [systemClock(), systemTimers()];
    const timers: Timers = {
      after: (ms, task, slackMs) => {
        if (ms !== ABSENCE_CHECK_MS) return real.after(ms, task, slackMs);
        server.#polls.add(task);
        return { cancel: () => void server.#polls.delete(task) };
      },
    };
    const listen = { address: "127.0.0.1", port: 0 };
    server.registry = await startRegistry(
      { stateDir, listen, advertise: ["127.0.0.1"], trustDomain: TRUST_DOMAIN, ...more },
      {
        clock: { nowMs: () => clock.nowMs() + server.#aheadMs, wallMs: () => clock.wallMs() },
        timers,
        log: SILENT_LOG,
      },
    );
    return server;
  }

  /** Reads the operator token. `from` is the server that created the mesh's first operator. */
  logIn(from: GroupServer = this): void {
    this.operator = readFileSync(from.registry.operatorTokenFile, "utf8").trim();
  }

  async close(): Promise<void> {
    for (const agent of this.#agents) agent.socket.terminate();
    await this.registry.close();
  }

  /** Advances the server's monotonic clock, and runs its periodic absence checks on the way. */
  async pass(ms: number): Promise<void> {
    for (let passedMs = 0; passedMs < ms; passedMs += STEP_MS) {
      this.#aheadMs += STEP_MS;
      const due = [...this.#polls];
      this.#polls.clear();
      for (const poll of due) await poll();
    }
  }

  operate<T>(method: string, path: string, body?: unknown) {
    return apiRequest<T>(this.registry, method, path, body, { operator: this.operator });
  }

  async names(): Promise<readonly string[]> {
    const { hosts } = (await this.operate<HostsResponse>("GET", "/v1/hosts")).body;
    return hosts.map(({ name }) => name);
  }

  /** Default: group web of 3 hosts, with label role=web and account default/web. */
  async token(
    more: { [K in keyof TokenRequest]?: TokenRequest[K] | undefined } = {},
  ): Promise<string> {
    const made = await this.operate<{ token: string }>("POST", "/v1/tokens", {
      host: "web-*",
      serviceAccounts: ["default/web"],
      ttlSeconds: 3_600,
      labels: { role: "web" },
      group: { name: "web", hostsMax: 3 },
      ...more,
    });
    if (made.status !== 200) throw new Error(JSON.stringify(made.body));
    return made.body.token;
  }

  /** Joins a host. `outcome` is `ok` or the error code. `extra` is added to the request. */
  async join(tokenText: string, host: string, extra: object = {}) {
    const token = parseJoinToken(tokenText);
    if (!token.ok) throw new Error(token.error);
    const { csrPem, keyPem } = await createCsr(hostIdentity(TRUST_DOMAIN, host));
    const request = { secret: token.value.secret, host, csr: csrPem, wallMs: Date.now(), ...extra };
    const { status, body } = await apiRequest<JoinResponse>(
      this.registry,
      "POST",
      "/v1/join",
      request,
    );
    const own: Credentials = { cert: body.certificates?.join("") ?? "", key: keyPem };
    return { outcome: status === 200 ? "ok" : body.error.code, own };
  }

  /** Opens a session as an agent, and acknowledges the first version. Returns that version's units too. */
  async connect(host: string, own: Credentials) {
    const agent = new TestAgent(this.registry, own);
    this.#agents.push(agent);
    await agent.opened();
    agent.hello(host);
    const { bodies, manifest } = await agent.manifest();
    agent.send({ type: "ack", epoch: manifest.epoch, version: manifest.version });
    return { agent, bodies };
  }
}
