// The entries of the revocation list, and the messages that carry them (ADR 124). An entry travels
// as one signed line, so that any host can pass it on to another host, or back to a server.
import { isCount } from "#agent/base/format/json-values.ts";

export const HOUR_MS = 3_600_000;
/** Verifying this many lines takes about 50 ms. */
export const LINES_PER_MESSAGE_MAX = 500;
/** More than a year of hours. */
const SUMMARY_HOURS_MAX = 10_000;

export interface Revocation {
  /** A prefix of serial numbers: see agent/contracts/certificates/revoked-serials.ts. */
  readonly id: string;
  /** A host's name, or `user:NAME`. */
  readonly host: string;
  /**
   * Of a membership: an operator `removed` the host, or it `left` or was absent. Of a grant: an
   * operator has `withdrawn` it, its adoption step or delegated Workload was `undone`, or it stays and is `reissued`.
   * Of a user: its token or session has ended, so it is `logged_out`.
   */
  readonly reason: "removed" | "left" | "withdrawn" | "undone" | "reissued" | "logged_out";
  /** `NAMESPACE/ACCOUNT`. Absent: all certificates of the host. */
  readonly account?: string | undefined;
  /** How often this grant was revoked before. */
  readonly generation: number;
  readonly atMs: number;
  /** In Unix hours. From then on, none of its certificates is valid or can be renewed. */
  readonly expiresHour: number;
  /** The host that handed it back to a server that had lost it. Not signed. */
  readonly returnedBy?: string | undefined;
}

/** The text that a server signs. A line is the signature in base64url, a space, and this text. */
export const statementOf = (one: Revocation): string =>
  `revoke ${one.id} ${one.expiresHour} ${one.atMs} ${one.reason} ${one.host} ${one.account ?? "*"} ${one.generation}`;

const LINE =
  /^[\w-]{86} revoke ([0-9a-f]{20,28}) (\d{1,9}) (\d{1,15}) (removed|left|withdrawn|undone|reissued|logged_out) ([!-~]{1,253}) ([!-~]{1,320}) (\d{1,9})$/;

/** `line` must have passed areLines(). Does not verify the signature. */
export function revocationIn(line: string): Revocation {
  const [, id = "", hour, atMs, reason, host = "", account, generation] = LINE.exec(line) ?? [];
  return {
    id,
    host,
    reason: reason as Revocation["reason"],
    ...(account === "*" ? {} : { account }),
    generation: Number(generation),
    atMs: Number(atMs),
    expiresHour: Number(hour),
  };
}

export const areLines = (value: unknown, max = LINES_PER_MESSAGE_MAX): value is readonly string[] =>
  Array.isArray(value) &&
  value.length <= max &&
  value.every((line) => typeof line === "string" && LINE.test(line));

/** A checksum of the entries that expire in each hour. Two lists exchange the hours that differ. */
export type Summary = readonly (readonly [hour: number, checksum: number])[];

export const isSummary = (value: unknown): value is Summary =>
  Array.isArray(value) &&
  value.length <= SUMMARY_HOURS_MAX &&
  value.every((pair) => Array.isArray(pair) && pair.length === 2 && pair.every(isCount));

/** An Ed25519 public key in base64url. */
export const isSigner = (value: unknown): value is string =>
  typeof value === "string" && /^[\w-]{43}$/.test(value);

/** From the server: after a hello with a summary, and after each change. */
export interface RevocationsMessage {
  readonly type: "revocations";
  /** With another key than before, the agent starts a new list. */
  readonly signer: string;
  /** The server's clock in Unix hours. */
  readonly hour: number;
  readonly lines: readonly string[];
  /** Absent: more messages follow at once. Otherwise the agent echoes it as `confirmed`. */
  readonly sequence?: number | undefined;
  /** The server's whole list, once in a session. The agent hands back the lines that it lacks. */
  readonly summary?: Summary | undefined;
}

export function isRevocationsMessage(value: object): value is RevocationsMessage {
  const { signer, hour, lines, sequence = 0, summary = [] } = value as Record<string, unknown>;
  return (
    isSigner(signer) && isCount(hour) && areLines(lines) && isCount(sequence) && isSummary(summary)
  );
}

/** GET /v1/revocations, oldest first. */
export interface RevocationsResponse {
  readonly revocations: readonly Revocation[];
}

/** GET /v1/revocations/hosts: each host is in one list. */
export interface Confirmations {
  /** They enforce every current entry. */
  readonly confirmed: readonly string[];
  /** They have a session, and have not confirmed yet. */
  readonly lagging: readonly string[];
  /** They have no session at a server that responded. */
  readonly disconnected: readonly string[];
  /** A sentence for each server that did not respond. */
  readonly missing: readonly string[];
}

/** The key of a stored row. An id can be revoked twice, before and after a restore. */
export const revocationKey = ({ id, atMs }: Revocation): string => `${id} ${atMs}`;
