// Reloads a config server's token and TLS files for Consul, so that their rotation needs no restart.
import { statSync } from "node:fs";
import type { ConsulAccess } from "#agent/io/consul/access.ts";
import { type ConsulTls, readConsulTls, readConsulToken } from "#agent/io/consul/credentials.ts";
import { ConsulFailure } from "#agent/io/consul/failure.ts";

export const RELOAD_INTERVAL_MS = 1_000;
/**
 * How long the last valid credentials replace unusable files, because no tool replaces a certificate
 * and its key at once. Requests then fail, so that the operator notices before the next start.
 */
export const ROTATION_GRACE_MS = 60_000;

/**
 * Returns a function that gives the current credentials. Both throw ConsulFailure if the files are
 * unusable. `nowMs` is a monotonic clock.
 */
export function reloadingCredentials(access: ConsulAccess, nowMs = () => performance.now()) {
  const token = reloading(() => readToken(access), nowMs);
  const tls = reloading<ConsulTls>((known) => readTls(access, known), nowMs);
  return () => ({ token: token(), tls: tls() });
}

function reloading<T>(read: (known?: T) => T, nowMs: () => number): () => T {
  let current = read();
  let readAtMs = nowMs();
  let unusableSinceMs: number | undefined;
  return () => {
    if (nowMs() - readAtMs < RELOAD_INTERVAL_MS) return current;
    try {
      current = read(current);
      unusableSinceMs = undefined;
    } catch (cause) {
      unusableSinceMs ??= nowMs();
      if (nowMs() - unusableSinceMs >= ROTATION_GRACE_MS) throw cause;
    }
    readAtMs = nowMs();
    return current;
  };
}

function readToken(access: ConsulAccess): string | undefined {
  const token = readConsulToken(access);
  requirePrivate(access.tokenFile, 0o077, "600");
  return token;
}

function readTls(access: ConsulAccess, known?: ConsulTls): ConsulTls {
  const tls = readConsulTls(access, known);
  // The local Consul agent may share its key through a group.
  requirePrivate(access.keyFile, 0o007, "o=");
  return tls;
}

function requirePrivate(file: string | undefined, forbiddenBits: number, repair: string): void {
  if (file === undefined) return;
  const mode = (statSync(file, { throwIfNoEntry: false })?.mode ?? 0) & 0o777;
  if ((mode & forbiddenBits) === 0) return;
  throw new ConsulFailure(
    "refused",
    `other users can access a secret for Consul (mode ${mode.toString(8)}): chmod ${repair} ${file}`,
    "a running server needs no restart afterwards",
    false,
  );
}
