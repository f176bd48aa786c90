// Bootstrap access that needs no operator: the token file in the state directory, and local access
// while the server runs. Anyone who can read that directory already has the CA's keys, so neither
// grants more.

import { existsSync, readFileSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { LOCAL_ACCESS_FILE, type LocalAccess } from "#agent/api/operator/operator-api.ts";
import { isAdmin } from "#agent/api/operator/roles.ts";
import type { Clock } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { Log } from "#agent/base/log.ts";
import { err, ok } from "#agent/base/result.ts";
import { writeAtomicSync } from "#agent/io/atomic-file.ts";
import { type StateFiles, storageFaultOf } from "#agent/io/state-files.ts";
import { OPERATOR_TTL_DEFAULT_MS } from "#registry/auth/operator-access.ts";
import { isExpired } from "#registry/auth/operator-token.ts";
import { hashOfSecret, makeSecret } from "#registry/ca/secrets.ts";
import { CREATION } from "#registry/store/requirements.ts";
import { PENDING_RESTORE } from "#registry/store/rollback.ts";
import { type OperatorRecord, type Store, StoreDiskFault } from "#registry/store/store.ts";
import { LOCAL_OPERATOR } from "./require-operator.ts";

const TOKEN_FILE = "operator-token";
/** Stores the hash of the token file's last content, so that its removal is detected. */
const SEEN_FILE = "operator-token-sha256";
const FIRST_NAME = "admin";
/** Keeps an expired token of FIRST_NAME, which is valid again if the clock was ahead. */
const PREVIOUS_NAME = "admin-previous";

interface Deps {
  readonly store: Store;
  readonly clock: Clock;
  readonly log: Log;
}

/**
 * Call at each start; returns the token file's path. Creates a token for a new mesh, if no valid
 * admin is left, or if the file was removed. In the last case the file's old token is revoked.
 * A full disk throws only then, because the server must still renew certificates (ADR 95).
 */
export async function ensureTokenFile(stateDir: string, deps: Deps): Promise<string> {
  const file = join(stateDir, TOKEN_FILE);
  try {
    await updateTokenFile(stateDir, deps);
  } catch (cause) {
    const isDiskFault = cause instanceof StoreDiskFault || storageFaultOf(cause) !== undefined;
    const isRevocation = !existsSync(file) && existsSync(join(stateDir, SEEN_FILE));
    if (!isDiskFault || isRevocation) throw cause;
    deps.log.error("cannot store a new operator token", {
      reason: messageOf(cause),
      hint: "free space in the state directory, and restart the server",
    });
  }
  return file;
}

async function updateTokenFile(stateDir: string, { store, clock, log }: Deps): Promise<void> {
  const file = join(stateDir, TOKEN_FILE);
  const draft = `${file}.next`;
  const seenFile = join(stateDir, SEEN_FILE);
  const nowMs = clock.wallMs();
  const operators = await store.operators();
  recoverDraft(draft, file, operators);
  const fileHash = existsSync(file) ? hashOfSecret(readFileSync(file, "utf8").trim()) : undefined;
  const seen = existsSync(seenFile) ? readFileSync(seenFile, "utf8").trim() : undefined;
  const removed =
    fileHash === undefined ? operators.find((one) => one.secretSha256 === seen) : undefined;
  const isValid = (one: OperatorRecord): boolean => isAdmin(one.roles) && !isExpired(one, nowMs);
  if (removed === undefined && operators.some(isValid)) {
    if (fileHash !== undefined && fileHash !== seen) writeAtomicSync(seenFile, `${fileHash}\n`);
    return;
  }
  const secret = makeSecret();
  const secretSha256 = hashOfSecret(secret);
  const name = removed?.name ?? (await firstNameIn(store));
  const isNewMesh = operators.length === 0 && name === FIRST_NAME;
  writeAtomicSync(draft, `${secret}\n`);
  const changed = await store.changeAccess<"made_by_another_server">((access) => {
    if (removed === undefined && access.operators.some(isValid))
      return err("made_by_another_server");
    const expired = access.operators.find(
      (one) => removed === undefined && one.name === name && isExpired(one, nowMs),
    );
    return ok({
      putOperators: [
        ...(expired === undefined ? [] : [{ ...expired, name: PREVIOUS_NAME }]),
        {
          name,
          secretSha256,
          roles: ["admin"],
          createdAtMs: nowMs,
          expiresAtMs: nowMs + OPERATOR_TTL_DEFAULT_MS,
        },
      ],
      user: LOCAL_OPERATOR,
      putRequirements: isNewMesh ? [CREATION] : [],
      // A new mesh begins at version 0.
      actions: isNewMesh ? [] : [`replace the token of operator ${name}`],
      atMs: nowMs,
    });
  });
  if (!changed.ok) {
    rmSync(draft);
    return;
  }
  renameSync(draft, file);
  writeAtomicSync(seenFile, `${secretSha256}\n`);
  if (operators.length > 0)
    log.warn("created a new operator token; the old one is revoked", { operator: name, file });
}

/**
 * The store is written before the file. After a crash in between, the draft contains the token that
 * the store has.
 */
function recoverDraft(draft: string, file: string, operators: readonly OperatorRecord[]): void {
  if (!existsSync(draft)) return;
  const hash = hashOfSecret(readFileSync(draft, "utf8").trim());
  if (operators.some(({ secretSha256 }) => secretSha256 === hash)) renameSync(draft, file);
  else rmSync(draft);
}

/** The name differs after a restore, so that the suspended token can be reinstated. */
const firstNameIn = async (store: Store): Promise<string> =>
  (await store.secret(PENDING_RESTORE)) ? `restore-${(await store.position()).epoch}` : FIRST_NAME;

export interface LocalAccessFile {
  readonly sha256: () => string;
  /** Writes the file through which root on this machine finds the server. */
  open(server: string, roots: readonly string[]): Promise<unknown>;
  close(): Promise<unknown>;
}

export function createLocalAccess(files: StateFiles): LocalAccessFile {
  let token = makeSecret();
  let previous: readonly string[] = [];
  return {
    sha256: () => hashOfSecret(token),
    open: (server, roots) => {
      // Only a compromise replaces all roots at once. The thief of the CA also has this file.
      if (!roots.some((root) => previous.includes(root))) token = makeSecret();
      previous = roots;
      return files.store(
        LOCAL_ACCESS_FILE,
        `${JSON.stringify({ server, caPem: roots.join(""), token } satisfies LocalAccess)}\n`,
      );
    },
    close: () => files.store(LOCAL_ACCESS_FILE, undefined),
  };
}
