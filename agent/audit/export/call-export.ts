// Delivers an agent's audit records to the sinks, through a buffer on disk:
//
//   STATE/audit/sinks/NAME/...      the undelivered records of one sink (disk-buffer.ts)
//   STATE/audit/running/PID-START   a process that may have records in memory
//
// Records reach the disk once a second. The file of a dead process therefore proves a possible loss.
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import type { AuditSettings } from "#agent/api/telemetry/audit-sinks.ts";
import { codeOf, messageOf } from "#agent/base/errors.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { Serial } from "#agent/base/serial.ts";
import { createEmptyFiles, namesIn, removeDrafts, removeFiles } from "#agent/io/atomic-file.ts";
import { collectGarbage } from "#agent/os/sys/memory.ts";
import { Deliveries, type DeliveriesDeps } from "./deliveries.ts";
import { DiskBuffer } from "./disk-buffer.ts";
import type { SinkConfig } from "./sinks.ts";

const WRITE_INTERVAL_MS = 1_000;
const CHUNK_CHARS = 524_288;
const BUFFER_MEGABYTES = 256;
/** Chunks outlive minor collections. Without full ones, a busy agent held up to 90 MB more. */
const COLLECT_AFTER_CHARS = 4 << 20;

interface CallExportConfig extends SinkConfig {
  readonly stateDir: string;
}

export interface CallExportDeps extends Omit<DeliveriesDeps, "deliver"> {
  onLost(sink: string, count: number): void;
}

export class CallExport {
  readonly #config: CallExportConfig;
  readonly #deps: CallExportDeps;
  readonly #running: string;
  readonly #deliveries: Deliveries;
  readonly #buffers = new Map<string, DiskBuffer>();
  /** The records of the current second, by owner. */
  readonly #recent = new Map<string, { text: string; count: number }>();
  readonly #serial = new Serial();
  #settings: AuditSettings | undefined;
  #isServing = false;
  #uncollectedChars = 0;
  #marker: string | undefined;
  readonly #task: PeriodicTask;

  constructor(config: CallExportConfig, deps: CallExportDeps) {
    this.#config = config;
    this.#deps = deps;
    this.#running = join(config.stateDir, "audit", "running");
    this.#deliveries = new Deliveries(config, {
      ...deps,
      deliver: ({ name }, send) => this.#bufferOf(name).deliver(send),
    });
    this.#task = new PeriodicTask(
      { everyMs: () => this.#settings && WRITE_INTERVAL_MS },
      deps,
      () => this.#tick(),
    );
  }

  /** Only the serving process delivers and evicts. The others add to its buffers. */
  update(settings: AuditSettings | undefined, isServing: boolean): void {
    for (const owner of this.#recent.keys()) this.#endChunk(owner);
    this.#settings = settings;
    this.#isServing = isServing;
    if (isServing) this.#deliveries.update(settings?.sinks ?? []);
    else void this.#deliveries.stop();
    this.#task.start(0);
  }

  /** `lines` have no line feeds. `owner` names their share of the buffer. */
  add(owner: string, lines: readonly string[]): void {
    const { text = "", count = 0 } = this.#recent.get(owner) ?? {};
    const grown = { text: `${text}${lines.join("\n")}\n`, count: count + lines.length };
    this.#recent.set(owner, grown);
    if (grown.text.length < CHUNK_CHARS) return;
    this.#endChunk(owner);
    for (const buffer of this.#buffers.values()) void buffer.write();
  }

  get failures(): readonly string[] {
    return this.#deliveries.failures;
  }

  /** Writes all records to the disk, for the next process. Never rejects. */
  async close(): Promise<void> {
    this.#task.stop();
    this.#isServing = false;
    await Promise.all([this.#deliveries.stop(), this.#write(true)]);
  }

  async #tick(): Promise<void> {
    await this.#write(this.#settings === undefined);
    if (this.#uncollectedChars < COLLECT_AFTER_CHARS) return;
    this.#uncollectedChars = 0;
    collectGarbage();
  }

  #write(isLast: boolean): Promise<void> {
    return this.#serial.run(async () => {
      for (const owner of this.#recent.keys()) this.#endChunk(owner);
      const bytesMax = (this.#settings?.bufferMegabytes ?? BUFFER_MEGABYTES) * 1_048_576;
      const buffers = [...this.#buffers.values()];
      await Promise.all(buffers.map((one) => one.write(this.#isServing ? bytesMax : undefined)));
      try {
        if (!isLast) await this.#updateMarkers();
        else if (this.#marker !== undefined && buffers.every((one) => one.isWritten)) {
          await removeFiles(this.#running, [this.#marker]);
          this.#marker = undefined;
        }
      } catch (cause) {
        this.#deps.log.debug("cannot update the audit buffer's process list", {
          cause: messageOf(cause),
        });
      }
    });
  }

  async #updateMarkers(): Promise<void> {
    if (this.#marker === undefined) {
      const marker = await markerOf(process.pid);
      await createEmptyFiles(this.#running, [marker]);
      this.#marker = marker;
    }
    if (!this.#isServing) return;
    for (const marker of await namesIn(this.#running)) {
      if (marker === this.#marker || marker === (await markerOf(Number.parseInt(marker, 10))))
        continue;
      await removeFiles(this.#running, [marker]);
      for (const { name } of this.#settings?.sinks ?? []) {
        await removeDrafts(this.#directoryOf(name));
        this.#bufferOf(name).addLoss("an agent process ended before it wrote its last records");
        await this.#bufferOf(name).write();
      }
    }
  }

  #endChunk(owner: string): void {
    const { text = "", count = 0 } = this.#recent.get(owner) ?? {};
    this.#recent.delete(owner);
    this.#uncollectedChars += text.length;
    for (const { name } of this.#settings?.sinks ?? [])
      this.#bufferOf(name).add(owner, text, count);
  }

  #bufferOf(sink: string): DiskBuffer {
    return this.#buffers.getOrInsertComputed(sink, () => {
      const { clock, log } = this.#deps;
      const onLoss = (reason: string, count: number | undefined): void => {
        log.error("audit records are lost", { sink, reason, count });
        this.#deps.onLost(sink, count ?? 0);
      };
      const config = { directory: this.#directoryOf(sink), source: this.#config.source };
      return new DiskBuffer(config, { clock, onLoss });
    });
  }

  #directoryOf(sink: string): string {
    return join(this.#config.stateDir, "audit", "sinks", sink);
  }
}

/** The start time (proc_pid_stat(5), field 22) distinguishes processes with one id. */
async function markerOf(pid: number): Promise<string> {
  const stat = await readFile(`/proc/${pid}/stat`, "utf8").catch((cause: unknown) => {
    if (["ENOENT", "ESRCH", "EACCES", "EPERM"].includes(codeOf(cause) ?? "")) return "";
    throw cause;
  });
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  return `${pid}-${fields[0] === "Z" ? "" : (fields[19] ?? "")}`;
}
