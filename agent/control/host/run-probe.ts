// Runs one probe of a Workload or a HealthCheck: httpGet, tcpSocket, grpc or exec. Few hosts have
// probes, so agents load this file on demand.

import type { ReadinessProbe } from "#agent/api/schema/probe.ts";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import { callBlocking } from "#agent/os/process/blocking-calls.ts";
import { TIMEOUT_MS_MAX } from "#agent/os/sys/clock.ts";
import { probeHalfOpen } from "#agent/os/tcp/half-open-probe.ts";
import type { TlsFiles } from "#agent/os/tls/tls-files.ts";
import { type ProbeRoute, probedPortOf, probeIdOf } from "#agent/policy/health-checks.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { hostHeaderOf, nameIn, probeHttp } from "./http-probe.ts";
import { openProbeConnection, type ProbeDial, tlsContextFor } from "./probe-connection.ts";

/** Resolves to undefined if the app is ready, otherwise to a short reason. */
export type RunProbe = (probe: ReadinessProbe, timeoutMs: number) => Promise<string | undefined>;

export interface ProbeHost {
  /** The host's address in the mesh. */
  readonly address: string | undefined;
  readonly mayExec: boolean;
  readonly workloads?: readonly Pick<LocalWorkload, "ports">[] | undefined;
  /** See Snapshot. */
  readonly proxyHeaders?: Readonly<Record<number, 1 | 2>> | undefined;
}

export interface ProbeOptions extends ProbeRoute {
  /** Has the files that `tls` names. */
  readonly files?: TlsFiles | undefined;
  /** The other ports to which redirects are followed. Absent: all. */
  readonly redirectPorts?: readonly number[];
}

/** How long a connection may stay open after its result, so that the app can finish its response. */
const LINGER_MS = 1_000;

export async function runProbe(
  probe: ReadinessProbe,
  timeoutMs: number,
  { address, mayExec, workloads = [], proxyHeaders }: ProbeHost,
): Promise<string | undefined> {
  const { httpGet, tcpSocket, exec } = probe;
  if (exec !== undefined)
    return mayExec
      ? within(timeoutMs, () => runCommand(exec.command, timeoutMs))
      : "exec probes are disabled on this agent: start it with --exec-probes";
  const given = httpGet?.host ?? tcpSocket?.host;
  const port = probedPortOf(probe);
  // No policy applies to the agent's requests, so an app must not direct them to another workload.
  const redirectPorts = workloads
    .map(({ ports }) => ports.map(({ appPort }) => appPort))
    .find((own) => own.includes(port));
  const options = { proxyHeader: proxyHeaders?.[port], redirectPorts: redirectPorts ?? [] };
  return firstListening(given === undefined ? ["127.0.0.1", address ?? "::1"] : [given], (host) =>
    probeAt(probe, host, timeoutMs, options),
  );
}

/** Runs an httpGet, tcpSocket or grpc probe against this host. Resolves as RunProbe does. */
export const probeAt = (
  probe: ReadinessProbe,
  host: string,
  timeoutMs: number,
  options: ProbeOptions = {},
): Promise<string | undefined> =>
  within(timeoutMs, async (signal) => {
    const { httpGet, grpc } = probe;
    const { proxyHeader, redirectPorts } = options;
    const tls = await tlsFor(probe, host, options);
    const dial = { host, port: probedPortOf(probe), proxyHeader, tls };
    if (httpGet !== undefined)
      return probeHttp(httpGet, dial, (port) => redirectPorts?.includes(port) ?? true, signal);
    return grpc === undefined ? probeTcp(dial, signal) : probeGrpc(grpc.service, dial, signal);
  });

/** A probe's own `scheme` turns the traffic's TLS off, or only its verification. */
async function tlsFor(
  { httpGet, grpc }: ReadinessProbe,
  host: string,
  { tls, files }: ProbeOptions,
): Promise<ProbeDial["tls"]> {
  if (httpGet?.scheme === "HTTP") return undefined;
  const context = tls && files && (await tlsContextFor(files, tls));
  if (httpGet?.scheme === undefined) return tls && { ...tls, context, alpn: grpc && "h2" };
  const serverName =
    tls?.serverName ?? nameIn(hostHeaderOf(httpGet.httpHeaders) ?? probeIdOf(host, 0));
  return { serverName, context, skipsVerification: true };
}

/** Tries the next host while nothing listens at one. */
async function firstListening(
  hosts: readonly string[],
  probe: (host: string) => Promise<string | undefined>,
): Promise<string | undefined> {
  let reason: string | undefined;
  for (const host of hosts) {
    reason = await probe(host);
    if (reason !== "ECONNREFUSED") break;
  }
  return reason;
}

function within(
  timeoutMs: number,
  run: (signal: AbortSignal) => Promise<string | undefined>,
): Promise<string | undefined> {
  return new Promise((resolve) => {
    const abort = new AbortController();
    const expire = (): void => {
      resolve(`no response within ${timeoutMs} ms`);
      abort.abort();
    };
    const timer = setTimeout(expire, Math.min(timeoutMs, TIMEOUT_MS_MAX));
    void run(abort.signal)
      .catch(({ code, message }: NodeJS.ErrnoException) => code ?? message)
      .then((reason) => {
        clearTimeout(timer);
        resolve(reason);
        setTimeout(() => abort.abort(), LINGER_MS).unref();
      });
  });
}

/** Without TLS, or without its files, the app sees no connection, and so needs no PROXY header. */
async function probeTcp(dial: ProbeDial, signal: AbortSignal): Promise<string | undefined> {
  const { host, port, tls } = dial;
  if (tls?.context !== undefined)
    return void (await openProbeConnection(dial, signal)).resume().end();
  if (ipFamily(host) !== 0) return probeHalfOpen(host, port, signal);
  const found = await process.getBuiltinModule("node:dns").promises.lookup(host, { all: true });
  const addresses = found.sort((a, b) => a.family - b.family).map(({ address }) => address);
  return firstListening(addresses, (address) => probeHalfOpen(address, port, signal));
}

/** Encodes a `HealthCheckRequest` as a gRPC message. A name's length takes up to two bytes. */
function healthRequest(service: string): Buffer {
  const name = Buffer.from(service).subarray(0, 16_383);
  const length = name.length < 128 ? [name.length] : [name.length | 128, name.length >> 7];
  const size = 1 + length.length + name.length;
  return Buffer.from([0, 0, 0, size >> 8, size, 0x0a, ...length, ...name]);
}
/** The 5-byte gRPC message prefix, then field 1 (`status`) = 1 (`SERVING`). */
const SERVING = Buffer.from([0, 0, 0, 0, 2, 0x08, 1]);

async function probeGrpc(
  service: string | undefined,
  dial: ProbeDial,
  signal: AbortSignal,
): Promise<string | undefined> {
  const socket = await openProbeConnection(dial, signal);
  const { host, port, tls } = dial;
  const origin = `${tls ? "https" : "http"}://${probeIdOf(tls?.serverName || host, port)}`;
  const { connect } = process.getBuiltinModule("node:http2");
  const session = connect(origin, { createConnection: () => socket });
  signal.addEventListener("abort", () => session.destroy());
  return new Promise<string | undefined>((resolve, reject) => {
    let response = Buffer.alloc(0);
    session
      .on("error", reject)
      .request({
        ":method": "POST",
        ":path": "/grpc.health.v1.Health/Check",
        "content-type": "application/grpc",
        te: "trailers",
      })
      .on("data", (bytes: Buffer) => {
        response = Buffer.concat([response, bytes]).subarray(0, 64);
      })
      .on("error", reject)
      .on("end", () => resolve(response.equals(SERVING) ? undefined : "does not report SERVING"))
      .end(healthRequest(service ?? ""));
  }).finally(() => session.destroy());
}

/** Drops capabilities: the agent may change the host's firewall, but a probe command must not. */
const WITHOUT_PRIVILEGES = ["setpriv", "--no-new-privs", "--ambient-caps=-all", "--inh-caps=-all"];

async function runCommand(
  command: readonly string[],
  timeoutMs: number,
): Promise<string | undefined> {
  const env = { PATH: "/usr/local/bin:/usr/bin:/bin", LC_ALL: "C" };
  const args = [...WITHOUT_PRIVILEGES, "--", ...command];
  const ran = await callBlocking("runInGroup", args, timeoutMs, env);
  if ("error" in ran) return `cannot start setpriv of util-linux: ${ran.error}`;
  return ran.code === 0 ? undefined : `exit code ${ran.code}`;
}
