// Distributes the revocation list to agents, and accepts the entries that they hand back. It is
// independent of config versions, so a slow compile or a rejected version delays no revocation.
import {
  areLines,
  LINES_PER_MESSAGE_MAX,
  type Revocation,
  type RevocationsMessage,
  revocationIn,
  type Summary,
} from "#agent/api/session/revocations.ts";
import { RevocationList } from "#agent/pki/revocation-list.ts";

/** A revocation is never refused. Group joins pause instead, because only they can add entries without an operator. */
export const REVOCATIONS_MAX = 100_000;

export class RevocationFeeds {
  /** The stored entries and the returned ones. A new signing key replaces the object. */
  list = new RevocationList();
  /** Entries from hosts that wait for the store. */
  readonly returned: Revocation[] = [];
  /** Call it after changing `list`. */
  readonly push: () => void;

  constructor(push: () => void) {
    this.push = push;
  }

  /** Undefined: the line is malformed or forged. */
  verify(line: string): Revocation | undefined {
    return areLines([line]) && this.list.isSigned(line) ? revocationIn(line) : undefined;
  }

  /** Returns false if a line is malformed or forged. Known lines cost one lookup. */
  handBack(host: string, lines: readonly string[]): boolean {
    const { list } = this;
    const { sequence } = list;
    const isValid = areLines(lines, lines.length) && list.merge(lines);
    for (const { line } of list.after(sequence))
      this.returned.push({ ...revocationIn(line), returnedBy: host });
    if (list.sequence > sequence) this.push();
    return isValid;
  }
}

/** One session's position in the list. */
export class RevocationFeed {
  /** The sequence number that the agent last echoed. */
  confirmed: number | undefined;
  readonly #source: RevocationFeeds;
  #summary: Summary;
  #sent: { readonly list: RevocationList; readonly sequence: number } | undefined;

  /** `summary` comes from the agent's hello. */
  constructor(source: RevocationFeeds, summary: Summary) {
    this.#source = source;
    this.#summary = summary;
  }

  /** Whether the agent enforces the list up to this sequence number. */
  hasConfirmed(sequence: number): boolean {
    return this.#sent?.list === this.#source.list && (this.confirmed ?? -1) >= sequence;
  }

  /** Returns the messages that bring the agent up to date, and marks them as sent. */
  due(): readonly RevocationsMessage[] {
    const { list } = this.#source;
    const { signer, sequence, expiredHour: hour } = list;
    const from = this.#sent?.list === list ? this.#sent.sequence : undefined;
    if (signer === "" || from === sequence) return [];
    if (from === undefined) this.confirmed = undefined;
    const lines = list.after(from ?? 0, this.#summary).map(({ line }) => line);
    this.#summary = [];
    this.#sent = { list, sequence };
    const common = { type: "revocations", signer, hour } as const;
    const messages: RevocationsMessage[] = [];
    while (lines.length > LINES_PER_MESSAGE_MAX)
      messages.push({ ...common, lines: lines.splice(0, LINES_PER_MESSAGE_MAX) });
    const summary = from === undefined ? list.summary : undefined;
    return [...messages, { ...common, lines, sequence, summary }];
  }
}
