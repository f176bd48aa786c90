// Runs one readiness probe: httpGet, tcpSocket, grpc or exec. Few hosts have probes, so agents load
// this file on demand.

import type { ReadinessProbe } from "#agent/api/schema/probe.ts";
import { callBlocking } from "#agent/os/process/blocking-calls.ts";
import { TIMEOUT_MS_MAX } from "#agent/os/sys/clock.ts";

/** Resolves to undefined if the app is ready, otherwise to a short reason. */
export type RunProbe = (probe: ReadinessProbe, timeoutMs: number) => Promise<string | undefined>;

export interface ProbeHost {
  /** The host's address in the mesh. */
  readonly address: string | undefined;
  readonly mayExec: boolean;
}

type StartProbe = (end: OnProbeEnd) => () => void;
/** Receives the probe's outcome, once. */
type OnProbeEnd = (reason: string | undefined) => void;

export async function runProbe(
  probe: ReadinessProbe,
  timeoutMs: number,
  { address, mayExec }: ProbeHost,
): Promise<string | undefined> {
  const { httpGet, tcpSocket, exec } = probe;
  if (exec !== undefined)
    return mayExec
      ? within(timeoutMs, run(exec.command, timeoutMs))
      : "exec probes are disabled on this agent: start it with --exec-probes";
  const given = httpGet?.host ?? tcpSocket?.host;
  const addresses = given === undefined ? ["127.0.0.1", address ?? "::1"] : [given];
  let reason: string | undefined;
  for (const target of addresses) {
    reason = await probeAt(probe, target, timeoutMs);
    if (!REFUSED.test(reason ?? "")) break;
  }
  return reason;
}

/** Runs an httpGet, tcpSocket or grpc probe against this address. Resolves as RunProbe does. */
export const probeAt = (
  probe: ReadinessProbe,
  address: string,
  timeoutMs: number,
): Promise<string | undefined> => within(timeoutMs, overNetwork(probe, address));

function overNetwork({ httpGet, grpc, tcpSocket }: ReadinessProbe, host: string): StartProbe {
  if (httpGet !== undefined) return getOver(httpGet, host);
  return grpc === undefined ? connect(host, tcpSocket?.port ?? 0) : checkHealth(grpc, host);
}

/** Nothing listens at that address, so the next address is worth trying. */
const REFUSED = /ECONNREFUSED|ConnectionRefused/;

function within(timeoutMs: number, start: StartProbe): Promise<string | undefined> {
  return new Promise((resolve) => {
    let stop: (() => void) | undefined;
    const expire = () => end(`no response within ${timeoutMs} ms`);
    const timer = setTimeout(expire, Math.min(timeoutMs, TIMEOUT_MS_MAX));
    const end: OnProbeEnd = (reason) => {
      clearTimeout(timer);
      resolve(reason);
      stop?.();
    };
    stop = start(end);
  });
}

/** The codes of the runtime's HTTP parser begin with HPE_. */
const reasonOf = ({ code, message }: NodeJS.ErrnoException): string =>
  code?.startsWith("HPE_") ? `the response is not valid HTTP (${code})` : (code ?? message);

const connect =
  (host: string, port: number): StartProbe =>
  (end) => {
    const socket = process.getBuiltinModule("node:net").connect({ host, port });
    socket.on("connect", () => end(undefined)).on("error", (error) => end(reasonOf(error)));
    return () => socket.destroy();
  };

const getOver =
  (httpGet: NonNullable<ReadinessProbe["httpGet"]>, hostname: string): StartProbe =>
  (end) => {
    const { port, path = "/", scheme, httpHeaders = [] } = httpGet;
    const headers = new Map([["user-agent", "ironmesh-probe"]]);
    for (const { name, value = "" } of httpHeaders) headers.set(name.toLowerCase(), value);
    const { request } = process.getBuiltinModule(scheme === "HTTPS" ? "node:https" : "node:http");
    const options = { hostname, port, path, headers: Object.fromEntries(headers) };
    const sent = request({ ...options, agent: false, rejectUnauthorized: false }, (response) => {
      const { statusCode = 0 } = response;
      end(statusCode >= 200 && statusCode < 400 ? undefined : `status ${statusCode}`);
    });
    sent.on("error", (error) => end(reasonOf(error)));
    sent.end();
    return () => sent.destroy();
  };

/**
 * Encodes a `HealthCheckRequest` as a gRPC message. The name is cut to 127 bytes, so that its
 * length fits in one byte.
 */
function healthRequest(service: string): Buffer {
  const name = Buffer.from(service).subarray(0, 127);
  const message =
    name.length === 0 ? name : Buffer.concat([Buffer.from([0x0a, name.length]), name]);
  return Buffer.concat([Buffer.from([0, 0, 0, 0, message.length]), message]);
}
/** The 5-byte gRPC message prefix, then field 1 (`status`) = 1 (`SERVING`). */
const SERVING = Buffer.from([0, 0, 0, 0, 2, 0x08, 1]);

const checkHealth =
  ({ port, service = "" }: NonNullable<ReadinessProbe["grpc"]>, host: string): StartProbe =>
  (end) => {
    const authority = host.includes(":") ? `[${host}]` : host;
    const session = process.getBuiltinModule("node:http2").connect(`http://${authority}:${port}`);
    session.on("error", (error) => end(reasonOf(error)));
    const stream = session.request({
      ":method": "POST",
      ":path": "/grpc.health.v1.Health/Check",
      "content-type": "application/grpc",
      te: "trailers",
    });
    let response = Buffer.alloc(0);
    stream
      .on("data", (bytes: Buffer) => {
        response = Buffer.concat([response, bytes]).subarray(0, 64);
      })
      .on("error", (error) => end(reasonOf(error)))
      .on("end", () => end(response.equals(SERVING) ? undefined : "does not report SERVING"));
    stream.end(healthRequest(service));
    return () => session.destroy();
  };

/** Drops capabilities: the agent may change the host's firewall, but a probe command must not. */
const WITHOUT_PRIVILEGES = ["setpriv", "--no-new-privs", "--ambient-caps=-all", "--inh-caps=-all"];

const run =
  (command: readonly string[], timeoutMs: number): StartProbe =>
  (end) => {
    const env = { PATH: "/usr/local/bin:/usr/bin:/bin", LC_ALL: "C" };
    callBlocking("runInGroup", [...WITHOUT_PRIVILEGES, "--", ...command], timeoutMs, env).then(
      (ran) => {
        if ("error" in ran) end(`cannot start setpriv of util-linux: ${ran.error}`);
        else end(ran.code === 0 ? undefined : `exit code ${ran.code}`);
      },
      (error) => end(reasonOf(error)),
    );
    return () => {}; // the command has its own timeout
  };
