// This host's revocation list. It merges entries from servers and peers, has them enforced, and
// stores them. Each day of expiry has its own file, so a new entry rewrites only part of the list.

import type { RevocationsReply } from "#agent/api/messages/agent-messages.ts";
import {
  areLines,
  HOUR_MS,
  isSigner,
  LINES_PER_MESSAGE_MAX,
  type RevocationsMessage,
  type Summary,
} from "#agent/api/session/revocations.ts";
import type { Clock } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { isRevoked } from "#agent/contracts/certificates/revoked-serials.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { RevocationList } from "#agent/pki/revocation-list.ts";

const DIRECTORY = "revocations";
const SIGNER_FILE = `${DIRECTORY}/signer`;
const FILE_BYTES_MAX = 64 * 1_048_576;

interface Deps {
  readonly files: StateFiles;
  readonly clock: Pick<Clock, "wallMs">;
  readonly log: Log;
  /** Receives all revoked ids, and resolves when the data threads enforce them. */
  enforce(ids: readonly string[]): Promise<void>;
}

export class HostRevocations {
  list = new RevocationList();
  readonly #deps: Deps;
  /** The lines of the server's unfinished transfer. */
  readonly #received = new Set<string>();
  /** The summary of the files. */
  #stored = new Map<number, number>();
  #enforced = Promise.resolve();

  constructor(deps: Deps) {
    this.#deps = deps;
  }

  /** Call it before the threads get keys. A server or a peer sends a damaged file's entries again. */
  async load(): Promise<void> {
    const { files, log } = this.#deps;
    const read = async (path: string): Promise<string> =>
      (await files.read(path, FILE_BYTES_MAX).catch(() => undefined))?.trim() ?? "";
    const signer = await read(SIGNER_FILE);
    this.list = new RevocationList(isSigner(signer) ? signer : "");
    for (const name of (await files.names(DIRECTORY)).filter((file) => /^\d+$/.test(file))) {
      const lines = (await read(`${DIRECTORY}/${name}`)).split("\n");
      const intact = lines.filter((line) => areLines([line]));
      if (intact.length < lines.length)
        log.error("stored revocations are corrupt; requesting them again", { file: name });
      for (const line of intact) this.list.add(line);
    }
    this.#stored = new Map(this.list.summary);
    if (this.list.sequence > 0) this.#enforced = this.#deps.enforce([...this.list.ids]);
  }

  /** Returns the summary for the hello. */
  startSession(): Summary {
    this.#received.clear();
    return this.list.signer === "" ? [] : this.list.summary;
  }

  /** The session authenticates the message, so its signatures need no check. */
  receive(message: RevocationsMessage, reply: (reply: RevocationsReply) => void): void {
    const { type, signer, hour, sequence, summary } = message;
    for (const line of message.lines) this.#received.add(line);
    if (sequence === undefined) return;
    const hasNewSigner = signer !== this.list.signer;
    if (hasNewSigner) this.list = new RevocationList(signer);
    // Both clocks must agree, so that one wrong clock drops no entry.
    this.list.expire(Math.min(hour, Math.floor(this.#deps.clock.wallMs() / HOUR_MS)));
    for (const line of this.#received) this.list.add(line);
    this.#apply();
    if (hasNewSigner) void this.#deps.files.store(SIGNER_FILE, `${signer}\n`);
    // One line with a damaged signature would end every session.
    const unknown = (summary ? this.list.after(0, summary) : [])
      .map(({ line }) => line)
      .filter((line) => !this.#received.has(line) && this.list.isSigned(line));
    this.#received.clear();
    while (unknown.length > 0) reply({ type, lines: unknown.splice(0, LINES_PER_MESSAGE_MAX) });
    void this.#enforced.then(() => reply({ type, confirmed: sequence }));
  }

  /** Adds a peer's lines. Returns false if one is forged. */
  merge(lines: readonly string[]): boolean {
    const isValid = this.list.merge(lines);
    this.#apply();
    return isValid;
  }

  /** `certificates` is a valid PEM chain, leaf first. */
  isRevoked(issued: {
    readonly certificates: readonly string[];
    readonly isRevoked?: true;
  }): boolean {
    if (issued.isRevoked) return true;
    const [leaf = ""] = issued.certificates;
    if (this.list.ids.size === 0) return false;
    const { X509Certificate } = process.getBuiltinModule("node:crypto");
    return isRevoked(new X509Certificate(leaf).serialNumber, this.list.ids);
  }

  #apply(): void {
    const [{ list }, { files, log }] = [this, this.#deps];
    const [before, now] = [this.#stored, new Map(list.summary)];
    const changed = [...before.keys(), ...now.keys()].filter(
      (hour) => before.get(hour) !== now.get(hour),
    );
    if (changed.length === 0) return;
    this.#stored = now;
    this.#enforced = this.#deps.enforce([...list.ids]);
    log.info("revocation list changed", { entries: list.ids.size });
    const byFile = Map.groupBy(list.after(0), ({ expiresHour }) => fileOf(expiresHour));
    for (const file of new Set(changed.map(fileOf)))
      void files.store(
        file,
        byFile
          .get(file)
          ?.map(({ line }) => `${line}\n`)
          .join(""),
      );
  }
}

const fileOf = (expiresHour: number): string => `${DIRECTORY}/${Math.floor(expiresHour / 24)}`;
