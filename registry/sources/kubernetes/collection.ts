// Lists the Kubernetes objects at one URL, then watches them from the list's resourceVersion. See
// https://kubernetes.io/docs/reference/using-api/api-concepts/#efficient-detection-of-changes
import * as z from "zod";
import {
  type PlatformClient,
  parseResponse,
  SILENCE_DEFAULT_MS,
  unexpected,
} from "#registry/sources/platform-client.ts";
import { readLines } from "#registry/sources/records.ts";
import { pause, type SourceDeps, SourceFailure } from "#registry/sources/source.ts";

const PAGE_SIZE = 500;
const OBJECTS_MAX = 100_000;
/** etcd stores at most 1.5 MiB for an object. */
const EVENT_BYTES_MAX = 8_388_608;
/** The API server ends a watch after this long, so a longer silence means a dead connection. */
const WATCH_SECONDS = 60;
const WATCH_GAP_MS = 250;
const GONE = 410;

const named = z.looseObject({
  metadata: z.looseObject({ name: z.string().default(""), resourceVersion: z.string().optional() }),
});
const page = z.object({
  metadata: z.object({ resourceVersion: z.string(), continue: z.string().optional() }),
  items: z.array(named).nullable(),
});
const event = z.object({ type: z.string(), object: named.extend({ code: z.number().optional() }) });

interface CollectionDeps extends Pick<SourceDeps, "timers"> {
  readonly client: PlatformClient;
  readonly signal: AbortSignal;
}

/** The objects of one kind in one namespace. */
export class Collection<T> {
  readonly #url: URL;
  readonly #schema: z.ZodType<T>;
  readonly #deps: CollectionDeps;
  /** By name. Undefined: the object could not be parsed. */
  #objects = new Map<string, T | undefined>();
  #version = "";

  constructor(config: { readonly url: URL; readonly schema: z.ZodType<T> }, deps: CollectionDeps) {
    this.#url = config.url;
    this.#schema = config.schema;
    this.#deps = deps;
  }

  get objects(): T[] {
    return [...this.#objects.values()].filter((one) => one !== undefined);
  }

  get notes(): string[] {
    return [...this.#objects].flatMap(([name, one]) =>
      one === undefined ? `${this.#url.pathname}/${name} could not be parsed` : [],
    );
  }

  /** Replaces all objects once the last page has arrived. */
  async list(): Promise<void> {
    const { client, signal } = this.#deps;
    const objects = new Map<string, T | undefined>();
    for (let next = "", pages = 0; pages++ < OBJECTS_MAX / PAGE_SIZE; ) {
      const url = this.#urlWith({ limit: `${PAGE_SIZE}`, continue: next });
      const { metadata, items } = (await client.json(url, { signal }, page)).value;
      for (const item of items ?? [])
        objects.set(item.metadata.name, this.#schema.safeParse(item).data);
      next = metadata.continue ?? "";
      if (next !== "") continue;
      this.#objects = objects;
      this.#version = metadata.resourceVersion;
      return;
    }
    throw unexpected(this.#url, `more than ${OBJECTS_MAX} objects`);
  }

  /** Resumes each watch that ends. Lists again when the API server no longer has the version. */
  async watch(onChange: () => void): Promise<void> {
    const { timers, signal } = this.#deps;
    for (; !signal.aborted; await pause(timers, WATCH_GAP_MS, signal)) {
      try {
        await this.#watchOnce(onChange);
      } catch (cause) {
        if (!(cause instanceof SourceFailure) || cause.status !== GONE) throw cause;
        await this.list();
        onChange();
      }
    }
  }

  async #watchOnce(onChange: () => void): Promise<void> {
    const { client, signal } = this.#deps;
    const url = this.#urlWith({
      watch: "true",
      allowWatchBookmarks: "true",
      resourceVersion: this.#version,
      timeoutSeconds: `${WATCH_SECONDS}`,
    });
    const silenceMs = () => WATCH_SECONDS * 1_000 + SILENCE_DEFAULT_MS;
    const { chunks } = await client.open(url, { signal, silenceMs });
    for await (const line of readLines(chunks, EVENT_BYTES_MAX)) {
      const { type, object } = parseResponse(url, line, event);
      if (type === "ERROR")
        throw new SourceFailure(
          `the watch of ${url.pathname} ended with status ${object.code}`,
          "check the API server's log",
          object.code,
        );
      const { name, resourceVersion = this.#version } = object.metadata;
      this.#version = resourceVersion;
      if (type === "BOOKMARK") continue;
      if (type === "DELETED") this.#objects.delete(name);
      else this.#objects.set(name, this.#schema.safeParse(object).data);
      if (this.#objects.size > OBJECTS_MAX)
        throw unexpected(url, `more than ${OBJECTS_MAX} objects`);
      onChange();
    }
  }

  #urlWith(query: Readonly<Record<string, string>>): URL {
    const url = new URL(this.#url);
    for (const [name, value] of Object.entries(query)) url.searchParams.set(name, value);
    return url;
  }
}
