// Implements `--output-certs`: writes one workload's certificate and key to files, for a program
// that does its own mTLS. Istio calls this OUTPUT_CERTS.
import { stat } from "node:fs/promises";
import { join } from "node:path";
import { accountOf } from "#agent/api/schema/spiffe.ts";
import type { AgentWarning } from "#agent/api/session/admin.ts";
import type { Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { ThreadKeys } from "#agent/control/supervisor/thread-messages.ts";
import { writeDurably } from "#agent/io/atomic-file.ts";
import { rootOf } from "#agent/io/trust-anchor.ts";

interface Wanted {
  /** `NAMESPACE/ACCOUNT` */
  readonly account: string;
  readonly directory: string;
}

/** Group-readable. The directory's setgid bit selects the group. */
const MODE = 0o640;

export class OutputCerts {
  readonly #wanted: Wanted;
  readonly #task: PeriodicTask<AgentWarning>;
  #keys: ThreadKeys | undefined;

  constructor(wanted: Wanted, deps: { timers: Timers; log: Log }) {
    this.#wanted = wanted;
    const warning: AgentWarning = {
      code: "certificate_write_failed",
      message: `cannot write the certificate of ${wanted.account} to ${wanted.directory}`,
      hint: "see /usr/share/doc/ironmesh/docs/tasks/metrics.md#scraping-by-mtls",
    };
    this.#task = new PeriodicTask({ warning }, deps, () => this.#write());
  }

  useKeys(keys: ThreadKeys): void {
    this.#keys = keys;
    void this.#task.start().request();
  }

  async #write(): Promise<void> {
    const { account, directory } = this.#wanted;
    const { identities = [], trustBundle = [] } = this.#keys ?? {};
    const issued = identities.find(({ identity }) => accountOf(identity) === account);
    if (issued === undefined) throw new Error("no Workload of this host has that account yet");
    if (((await stat(directory)).mode & 0o022) !== 0)
      throw new Error("group or others may write to the directory");
    await writeDurably(join(directory, "root-cert.pem"), trustBundle.map(rootOf).join(""), MODE);
    // One file, so that a reader never pairs a new key with an old certificate.
    const pem = [...issued.certificates, issued.keyPem].join("");
    await writeDurably(join(directory, "cert-and-key.pem"), pem, MODE);
  }

  get warning(): AgentWarning | undefined {
    return this.#task.warning;
  }

  stop(): void {
    this.#task.stop();
  }
}
