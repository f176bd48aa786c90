// Bootstrap access that needs no operator: the token file in the state directory, and local access
// while the server runs. Anyone who can read that directory already has the CA's keys, so neither
// grants more.
import { existsSync, readFileSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { LOCAL_ACCESS_FILE, type LocalAccess } from "../../agent/api/operator/operator-api.ts";
import type { Clock } from "../../agent/base/clock.ts";
import type { Log } from "../../agent/base/log.ts";
import { err, ok } from "../../agent/base/result.ts";
import { writeAtomicSync } from "../../agent/io/atomic-file.ts";
import { OPERATOR_TTL_DEFAULT_MS } from "../auth/operator-access.ts";
import { isExpired, tokenHashOf } from "../auth/operator-token.ts";
import { hashOfSecret, makeSecret } from "../ca/secrets.ts";
import type { OperatorRecord, Store } from "../store/store.ts";
import { LOCAL_OPERATOR } from "./require-operator.ts";

const TOKEN_FILE = "operator-token";
/** Stores the hash of the token file's last content, so that its removal is detected. */
const SEEN_FILE = "operator-token-sha256";
const FIRST_NAME = "admin";

interface Deps {
  readonly store: Store;
  readonly clock: Clock;
  readonly log: Log;
}

/**
 * Call at each start; returns the token file's path. Creates a token for a new mesh, if no valid
 * admin is left, or if the file was removed. In the last case the file's old token is revoked.
 * `ownsStore`: no other server stores operators in this store.
 */
export async function ensureTokenFile(
  stateDir: string,
  ownsStore: boolean,
  { store, clock, log }: Deps,
): Promise<string> {
  const file = join(stateDir, TOKEN_FILE);
  const draft = `${file}.next`;
  const seenFile = join(stateDir, SEEN_FILE);
  const nowMs = clock.wallMs();
  const operators = await store.operators();
  // The store is written before the file. After a crash in between, the draft contains the token
  // that the store has.
  if (existsSync(draft)) {
    const hash = hashOfSecret(readFileSync(draft, "utf8").trim());
    if (operators.some(({ secretSha256 }) => secretSha256 === hash)) renameSync(draft, file);
    else rmSync(draft);
  }
  const fileHash = existsSync(file) ? hashOfSecret(readFileSync(file, "utf8").trim()) : undefined;
  const seen = existsSync(seenFile) ? readFileSync(seenFile, "utf8").trim() : undefined;
  const removed = fileHash === undefined ? operators.find(isOf(seen, ownsStore)) : undefined;
  const isValid = (one: OperatorRecord): boolean =>
    one.readOnlySha256 === undefined && !isExpired(one, nowMs);
  if (removed === undefined && operators.some(isValid)) {
    if (fileHash !== undefined && fileHash !== seen) writeAtomicSync(seenFile, `${fileHash}\n`);
    warnOfEndless(operators, log);
    return file;
  }
  const secret = makeSecret();
  const secretSha256 = hashOfSecret(secret);
  const name = removed?.name ?? FIRST_NAME;
  writeAtomicSync(draft, `${secret}\n`);
  const changed = await store.changeAccess<"made_by_another_server">((access) => {
    if (removed === undefined && access.operators.some(isValid))
      return err("made_by_another_server");
    return ok({
      putOperators: [
        { name, secretSha256, createdAtMs: nowMs, expiresAtMs: nowMs + OPERATOR_TTL_DEFAULT_MS },
      ],
      removeOperators: [],
      removeTokens: [],
      who: LOCAL_OPERATOR,
      // A new mesh begins at version 0.
      what: operators.length === 0 ? [] : [`replace the token of operator ${name}`],
      atMs: nowMs,
    });
  });
  if (!changed.ok) {
    rmSync(draft);
    return file;
  }
  renameSync(draft, file);
  writeAtomicSync(seenFile, `${secretSha256}\n`);
  if (operators.length > 0)
    log.warn("created a new operator token; the old one is revoked", { operator: name, file });
  return file;
}

/**
 * Matches the token file's operator. Without a recorded hash (older versions), that is the only
 * operator there could be.
 */
const isOf =
  (seen: string | undefined, ownsStore: boolean) =>
  (operator: OperatorRecord): boolean =>
    seen === undefined
      ? ownsStore && operator.name === FIRST_NAME && operator.expiresAtMs === undefined
      : tokenHashOf(operator) === seen;

function warnOfEndless(operators: readonly OperatorRecord[], log: Log): void {
  for (const { name, expiresAtMs } of operators)
    if (expiresAtMs === undefined)
      log.warn("operator token never expires; it was created by an older version", {
        operator: name,
        next: `set an expiry with meshctl operator extend ${name}`,
      });
}

export interface LocalAccessFile {
  readonly sha256: string;
  /** Writes the file through which root on this machine finds the server. */
  open(access: Omit<LocalAccess, "token">): void;
  close(): void;
}

export function createLocalAccess(stateDir: string): LocalAccessFile {
  const file = join(stateDir, LOCAL_ACCESS_FILE);
  const token = makeSecret();
  return {
    sha256: hashOfSecret(token),
    open: (access) =>
      writeAtomicSync(file, `${JSON.stringify({ ...access, token } satisfies LocalAccess)}\n`),
    close: () => rmSync(file, { force: true }),
  };
}
