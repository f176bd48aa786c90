// The resources as they were before the recent changes, from the undo log. They show which service a
// policy applied to before it was deleted or changed.
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { Serial } from "#agent/base/serial.ts";
import { readChange } from "#registry/changes/undo-log.ts";
import { isRoutine } from "#registry/store/audit-classes.ts";
import { StoreUnavailable } from "#registry/store/store.ts";
import { type IndexedChange, RESOURCE_LINE } from "./change-index.ts";

/** The newest changes by operators that are read, and the size of their JSON at which reading stops. */
const CHANGES_MAX = 200;
const CHARS_MAX = 4_000_000;

type Deps = Parameters<typeof readChange>[1];
type Entry = { readonly documents: readonly ResourceDocument[]; readonly chars: number };

export class FormerResources {
  readonly #deps: Deps;
  readonly #serial = new Serial();
  /** By version and time, because a restored store repeats versions. */
  #cache = new Map<string, Entry>();

  constructor(deps: Deps) {
    this.#deps = deps;
  }

  /** `changes`: newest first. While the store is unavailable, it returns the cached resources. */
  async read(changes: readonly IndexedChange[]): Promise<ResourceDocument[]> {
    try {
      await this.#serial.run(() => this.#update(changes));
    } catch (cause) {
      if (!(cause instanceof StoreUnavailable)) throw cause;
    }
    return [...this.#cache.values()].flatMap(({ documents }) => documents);
  }

  async #update(changes: readonly IndexedChange[]): Promise<void> {
    const written = changes
      .values()
      .filter(
        (one) => !isRoutine(one.auditClass) && one.lines.some((line) => RESOURCE_LINE.test(line)),
      );
    const cache = new Map<string, Entry>();
    let chars = 0;
    for (const { version, atMs } of written.take(CHANGES_MAX)) {
      const entry = this.#cache.get(`${version} ${atMs}`) ?? (await this.#load(version));
      cache.set(`${version} ${atMs}`, entry);
      chars += entry.chars;
      if (chars > CHARS_MAX) break;
    }
    this.#cache = cache;
  }

  async #load(version: number): Promise<Entry> {
    const { edits = [] } = (await readChange(version, this.#deps)) ?? {};
    const documents = edits.flatMap(({ before }) => before ?? []);
    return { documents, chars: JSON.stringify(documents).length };
  }
}
