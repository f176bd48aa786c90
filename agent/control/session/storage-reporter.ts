// Tracks which part of the agent's state is on disk, for the config server (ADR 95).

import type { StorageReport } from "#agent/api/messages/agent-messages.ts";
import { STORAGE_PROBLEM_CHARS_MAX } from "#agent/api/session/session.ts";
import {
  IDENTITIES_DIRECTORY,
  identityPath,
  readStoredExpiry,
} from "#agent/control/identity/identity-files.ts";
import { TRUST_FILE } from "#agent/control/state/host-state.ts";
import type { StateFiles } from "#agent/io/state-files.ts";

export interface StorageReporterDeps {
  readonly files: StateFiles;
  /** See StorageReport.unstoredFrom. */
  unstoredFrom(): number | undefined;
  /** See CertificateRenewer.trustSequence. */
  trustSequence(): number | undefined;
  /** See CertificateRenewer.firstExpiryMs. */
  firstExpiryMs(): number | undefined;
  /** Called when the report may have changed. */
  onChange(): void;
}

export class StorageReporter {
  readonly #identity: string;
  readonly #deps: StorageReporterDeps;
  #certificateNotAfterMs: number | undefined;

  /** `identity` is the host's own SPIFFE ID. */
  constructor(identity: string, deps: StorageReporterDeps) {
    this.#identity = identity;
    this.#deps = deps;
    const path = identityPath(identity);
    deps.files.watch((group) => {
      if (group === path && !deps.files.isPending(group)) void this.load();
      else deps.onChange();
    });
  }

  /** Reads the host's certificate from the disk. Never rejects. */
  async load(): Promise<void> {
    const { files, onChange } = this.#deps;
    this.#certificateNotAfterMs = await readStoredExpiry(files.directory, this.#identity);
    onChange();
  }

  get report(): StorageReport {
    const isTrustStored = !this.#deps.files.unstored.some(
      ([group]) => group === TRUST_FILE || group.startsWith(`${IDENTITIES_DIRECTORY}/`),
    );
    return {
      trustSequence: isTrustStored ? this.#deps.trustSequence() : undefined,
      unstoredFrom: this.#deps.unstoredFrom(),
      problem: this.#deps.files.problem?.slice(0, STORAGE_PROBLEM_CHARS_MAX),
      certificateNotAfterMs: this.#certificateNotAfterMs,
      firstExpiryMs: this.#deps.firstExpiryMs(),
    };
  }
}
