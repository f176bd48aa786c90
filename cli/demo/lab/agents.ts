// Starts and queries the demo's five agents and config server. Each runs the same executable under
// its own user and directories, configured only by its join token.

import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { ADMIN_PATHS, type AgentStatus } from "#agent/api/session/admin.ts";
import { SERVER_PORT } from "#agent/api/session/session.ts";
import type { ExecResult } from "#agent/io/program.ts";
import { requestOnce } from "#cli/demo/parts/http-client.ts";
import {
  address6Of,
  addressOf,
  type DemoHost,
  hasIpv6,
  hostNamed,
  namespaceOf,
  RUN_DIRECTORY,
  SERVER_HOST,
  UID,
} from "#cli/demo/parts/layout.ts";
import { IS_ROOTLESS } from "#cli/demo/parts/privileges.ts";
import { Daemon } from "./daemon.ts";
import { type Lab, privateDirectory } from "./lab.ts";
import { CONTEXT, type Operator } from "./operator.ts";
import { rootlessAgentOptions } from "./rootless.ts";
import { logPath } from "./run-directory.ts";
import { START_WITHIN_MS, until } from "./until.ts";

/** Capabilities for redirect rules and routes, transparent sockets, and ports below 1024. */
const AGENT_CAPABILITIES = ["net_admin", "net_raw", "net_bind_service", "ipc_lock"];

export const serverStateOf = (): string => `${RUN_DIRECTORY}/${SERVER_HOST}/server`;
export const stateOf = (host: DemoHost): string => `${RUN_DIRECTORY}/${host.name}/agent`;
export const adminSocketOf = (host: DemoHost): string => `${stateOf(host)}/admin.sock`;

/** `more` returns extra options, and is called at each start. */
export const serverDaemon = (lab: Lab, more: () => readonly string[]): Daemon =>
  new Daemon(async () => {
    const state = await privateDirectory(serverStateOf(), UID.server);
    const address = addressOf(hostNamed(SERVER_HOST));
    const listen = IS_ROOTLESS ? ["--listen", `${address}:${SERVER_PORT}`] : [];
    // The server verifies a host's IPv6 address by a request that comes from it.
    const ipv6 =
      hasIpv6() && !IS_ROOTLESS ? ["--advertise", address6Of(hostNamed(SERVER_HOST))] : [];
    const command = lab.meshctl(
      hostNamed(SERVER_HOST),
      "server",
      "--state-dir",
      state,
      "--advertise",
      address,
      ...ipv6,
      ...listen,
      ...more(),
    );
    return lab.spawn(namespaceOf(hostNamed(SERVER_HOST)), command, {
      uid: UID.server,
      log: logPath("server"),
    });
  });

/** Onboards a host with `meshctl join`. Throws on failure. */
export async function joinHost(lab: Lab, host: DemoHost, token: string): Promise<void> {
  const { code, stdout, stderr } = await tryToJoin(lab, host, token, "agent");
  if (code !== 0) throw new Error(`meshctl join on ${host.name} failed: ${stderr || stdout}`);
}

/** Like joinHost(), but into the named state directory. Returns the outcome instead of throwing. */
export async function tryToJoin(
  lab: Lab,
  host: DemoHost,
  token: string,
  directory: string,
): Promise<ExecResult> {
  const state = await privateDirectory(`${RUN_DIRECTORY}/${host.name}/${directory}`, UID.agent);
  const command = lab.meshctl(host, "join", "-", "--no-check", "--state-dir", state);
  return lab.run(namespaceOf(host), command, { uid: UID.agent, input: token });
}

/** `more` returns extra options, and is called at each start. */
export const agentDaemon = (lab: Lab, host: DemoHost, more: () => readonly string[]): Daemon =>
  new Daemon(() =>
    lab.spawn(
      namespaceOf(host),
      lab.meshctl(
        host,
        "agent",
        "--state-dir",
        stateOf(host),
        "--admin-socket",
        adminSocketOf(host),
        ...rootlessAgentOptions(host),
        ...more(),
      ),
      { uid: UID.agent, capabilities: AGENT_CAPABILITIES, log: logPath(`agent-${host.name}`) },
    ),
  );

/**
 * Sends a request to an agent's admin socket. Resolves to the body, or undefined on any failure.
 */
export async function adminRequest(
  host: DemoHost,
  path: string,
  method = "GET",
): Promise<string | undefined> {
  const socket = adminSocketOf(host);
  if (!existsSync(socket)) return undefined;
  try {
    const reply = await requestOnce({ path: socket }, { method, path, host: "admin" }, 10_000);
    return reply.status === 200 ? reply.body : undefined;
  } catch {
    return undefined; // it is starting or stopped; the caller retries or reports it
  }
}

export async function adminJson<T>(host: DemoHost, path: string): Promise<T | undefined> {
  const body = await adminRequest(host, path);
  return body === undefined ? undefined : (JSON.parse(body) as T);
}

export const agentStatus = (host: DemoHost) => adminJson<AgentStatus>(host, ADMIN_PATHS.status);
export async function isAgentReady(host: DemoHost): Promise<boolean> {
  return (await adminRequest(host, ADMIN_PATHS.ready)) !== undefined;
}

/**
 * Logs the machine's own meshctl in to the demo's mesh. Every printed command uses that context.
 */
export async function logInAsOperator(operator: Operator, port: number): Promise<void> {
  const log = logPath("server");
  const isListening = (): boolean => /^config server /m.test(readFileSync(log, "utf8"));
  await until("the config server", START_WITHIN_MS, () =>
    Promise.resolve(existsSync(log) && isListening()),
  );
  const caSha256 = readFileSync(join(serverStateOf(), "ca-sha256"), "utf8").trim();
  const token = join(serverStateOf(), "operator-token");
  const known = ["--ca-sha256", caSha256, "--token-file", token, "--context", CONTEXT];
  await operator.runOrThrow("auth", "login", `https://127.0.0.1:${port}`, ...known);
}
