// Sends a batch of audit records to a file, to syslog over TLS, or by OTLP/HTTP.
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import type { AuditSinkSpec } from "#agent/api/telemetry/audit-sinks.ts";
import {
  DEFAULT_AUDIT_SINK,
  facilityNumber,
  rotationOf,
} from "#agent/api/telemetry/log-defaults.ts";
import { assert } from "#agent/base/assert.ts";
import { type ClientTls, type HttpResponse, httpRequest, targetOf } from "#agent/io/http-client.ts";
import type { Throttle } from "#agent/io/throttle.ts";
import { logFile } from "#agent/os/files/log-file.ts";
import { sendOverTls } from "#agent/os/files/syslog-tls.ts";
import { sendOtlp } from "./otlp-sink.ts";

/**
 * Resolves once the sink has the lines, with the number of records that it rejected or deleted for good. If it rejects,
 * the caller must send all lines again.
 */
export type Send = (lines: readonly string[]) => Promise<number>;

export interface SinkConfig {
  readonly logDir: string;
  /** `server` or `host/NAME`. */
  readonly source: string;
}

export interface SinkDeps {
  /** The sender's mesh certificate in PEM, leaf first. Undefined: it has none yet. */
  credentials(): { readonly certificates: readonly string[]; readonly keyPem: string } | undefined;
  /** Ends a transfer in progress. */
  readonly signal: AbortSignal;
  /** Outlives a batch, so that the next attempt obeys Retry-After too. */
  readonly throttle: Throttle;
}

const OTLP_LIMITS = { timeoutMs: 10_000, bytesMax: 65_536 };

type OtlpSink = NonNullable<AuditSinkSpec["otlp"]>;

export const senderOf =
  ({ name, file, syslog, otlp }: AuditSinkSpec, config: SinkConfig, deps: SinkDeps): Send =>
  async (lines) => {
    if (otlp !== undefined) return sendOtlp(lines, config.source, posterOf(otlp, deps));
    if (syslog !== undefined) {
      const [facility, tls] = [facilityNumber(syslog.facility), tlsOf(syslog, deps)];
      await sendOverTls({ address: syslog.address, facility, tls, signal: deps.signal }, lines);
      return 0;
    }
    assert(file !== undefined, "this build supports the sink's kind");
    await mkdir(config.logDir, { recursive: true, mode: 0o750 });
    // An access log's name ends in `.log`, so it cannot rotate this file.
    const path = join(config.logDir, `audit-${name}.jsonl`);
    let discarded = 0;
    // An operator who names a file also ships it, or chooses its rotation.
    const onDiscard =
      file === DEFAULT_AUDIT_SINK.file ? (count: number) => (discarded += count) : undefined;
    await logFile({ path, ...rotationOf(file.rotation), isDurable: true, onDiscard }).write(
      Buffer.from(`${lines.join("\n")}\n`),
    );
    return discarded;
  };

function tlsOf({ tls }: Pick<OtlpSink, "tls">, deps: SinkDeps): ClientTls {
  const trust = tls?.caBundle === undefined ? {} : { ca: tls.caBundle };
  if (tls?.mode !== "MUTUAL") return trust;
  const own = deps.credentials();
  if (own === undefined) throw new Error("the mesh certificate is not loaded yet");
  return { ...trust, cert: own.certificates.join(""), key: own.keyPem };
}

function posterOf(sink: OtlpSink, deps: SinkDeps): (body: Uint8Array) => Promise<HttpResponse> {
  const { signal, throttle } = deps;
  const given = (sink.headers ?? []).map(({ name, value }) => [name.toLowerCase(), value]);
  const request = {
    ...targetOf(new URL(sink.url), tlsOf(sink, deps)),
    method: "POST",
    headers: { ...Object.fromEntries(given), "content-type": "application/x-protobuf" },
    signal,
  };
  return (body) => throttle.send(() => httpRequest({ ...request, body }, OTLP_LIMITS), signal);
}
