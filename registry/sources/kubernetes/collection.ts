// Lists the Kubernetes objects at one URL, then watches them from the list's resourceVersion. See
// https://kubernetes.io/docs/reference/using-api/api-concepts/#efficient-detection-of-changes

import * as z from "zod";
import { sleep } from "#agent/base/clock.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import {
  type PlatformClient,
  parseResponse,
  SILENCE_DEFAULT_MS,
} from "#registry/sources/platform-client.ts";
import { readLines } from "#registry/sources/records.ts";
import { type SourceDeps, SourceFailure } from "#registry/sources/source.ts";
import type { ClusterBudget } from "./cluster-budget.ts";

const PAGE_SIZE = 500;
/** An object counts once for each KiB of its parsed form, or by `weightOf` if that is more. */
const OBJECTS_MAX = 100_000;
/** etcd stores at most 1.5 MiB for an object. */
const EVENT_BYTES_MAX = 8_388_608;
/** The API server ends a watch after this long, so a longer silence means a dead connection. */
const WATCH_SECONDS = 60;
const WATCH_GAP_MS = 250;
const FORBIDDEN = 403;
const NOT_FOUND = 404;
const GONE = 410;
/** How soon a CRD that is installed later is noticed. */
const CRD_POLL_MS = 10_000;

const resourceVersion = z.string().max(253);
const named = z.looseObject({
  metadata: z.looseObject({
    name: z.string().max(253).default(""),
    resourceVersion: resourceVersion.optional(),
  }),
});
const page = z.object({
  metadata: z.object({ resourceVersion, continue: z.string().max(8_192).optional() }),
  // Counted first, because the validation of a tiny item costs many times its size.
  items: z
    .custom((items) => Array.isArray(items) && items.length <= OBJECTS_MAX)
    .pipe(z.array(named))
    .nullable(),
});
const event = z.object({ type: z.string(), object: named.extend({ code: z.number().optional() }) });

interface CollectionDeps extends Pick<SourceDeps, "timers"> {
  readonly client: PlatformClient;
  readonly budget: ClusterBudget;
  readonly signal: AbortSignal;
}

interface CollectionConfig<T> {
  readonly url: URL;
  readonly schema: z.ZodType<T>;
  /** For a CRD: the path of its API group. While the cluster lacks it, the collection is empty. */
  readonly optionalApi?: string | undefined;
  weightOf?(object: T): number;
  /** Called for each object whose parsed form changes. Undefined: it is deleted or invalid. */
  onObject?(name: string, object: T | undefined): void;
}

/** The objects of one kind in one namespace. */
export class Collection<T> {
  readonly #url: URL;
  readonly #config: CollectionConfig<T>;
  readonly #deps: CollectionDeps;
  /** By name. */
  readonly #objects = new Map<string, T>();
  readonly #invalid = new Set<string>();
  #weight = 0;
  /** Undefined: the CRD is not installed. */
  #version: string | undefined;

  constructor(config: CollectionConfig<T>, deps: CollectionDeps) {
    this.#url = config.url;
    this.#config = config;
    this.#deps = deps;
  }

  get objects(): T[] {
    return [...this.#objects.values()];
  }

  get notes(): string[] {
    return [...this.#invalid].map((name) => `${this.#url.pathname}/${name} could not be parsed`);
  }

  /** Replaces all objects once the last page has arrived. */
  list(): Promise<void> {
    return this.#deps.budget.queueList(() => this.#list());
  }

  async #list(): Promise<void> {
    const listed = await this.#readPages().catch(async (cause: unknown) => {
      if (!(await this.#isNotInstalled(cause))) throw cause;
    });
    this.#version = listed?.version;
    for (const name of [...this.#objects.keys(), ...this.#invalid])
      if (!listed?.objects.has(name)) this.#set(name, undefined);
    for (const [name, object] of listed?.objects ?? []) this.#set(name, object);
  }

  async #isNotInstalled(cause: unknown): Promise<boolean> {
    const { client, signal } = this.#deps;
    const { optionalApi } = this.#config;
    if (optionalApi === undefined) return false;
    if (!hasStatus(cause, FORBIDDEN)) return hasStatus(cause, NOT_FOUND);
    // An account needs no role for an absent kind. Every account may read this path.
    return client.json(new URL(optionalApi, this.#url), { signal }, z.unknown()).then(
      () => false,
      (failure: unknown) => hasStatus(failure, NOT_FOUND),
    );
  }

  /** Null: the object could not be parsed. Returns false if nothing has changed. */
  #set(name: string, parsed: T | null | undefined): boolean {
    const before = this.#invalid.delete(name) ? null : this.#objects.get(name);
    if (parsed === null) this.#invalid.add(name);
    const object = parsed ?? undefined;
    if (isSameJson(before, parsed)) return false;
    const added = this.#weigh(parsed) - this.#weigh(before);
    this.#weight += added;
    this.#deps.budget.weightLeft -= added;
    if (object === undefined) this.#objects.delete(name);
    else this.#objects.set(name, object);
    this.#config.onObject?.(name, object);
    return true;
  }

  get #weightMax(): number {
    return Math.min(OBJECTS_MAX, this.#weight + this.#deps.budget.weightLeft);
  }

  #weigh(object: T | null | undefined): number {
    if (object === undefined) return 0;
    if (object === null) return 1;
    const kibibytes = Math.ceil(JSON.stringify(object).length / 1_024);
    return Math.max(kibibytes, this.#config.weightOf?.(object) ?? 0);
  }

  #tooMany(): SourceFailure {
    const place = this.#weightMax < OBJECTS_MAX ? "the cluster" : this.#url.pathname;
    return new SourceFailure(
      `${place} has too many or too large objects`,
      "delete some, and limit them with a ResourceQuota",
    );
  }

  #parse(object: unknown): T | null {
    return this.#config.schema.safeParse(object).data ?? null;
  }

  async #readPages() {
    const { client, signal } = this.#deps;
    const objects = new Map<string, T | null>();
    let weight = 0;
    for (let next = "", pages = 0; pages++ < OBJECTS_MAX / PAGE_SIZE; ) {
      const url = this.#urlWith({ limit: `${PAGE_SIZE}`, continue: next });
      const { metadata, items } = (await client.json(url, { signal }, page)).value;
      for (const item of items ?? []) {
        const object = this.#parse(item);
        weight += this.#weigh(object);
        if (weight > this.#weightMax) throw this.#tooMany();
        objects.set(item.metadata.name, object);
      }
      next = metadata.continue ?? "";
      if (next === "") return { objects, version: metadata.resourceVersion };
    }
    throw this.#tooMany();
  }

  /** Resumes each watch that ends. Lists again when the API server no longer has the version. */
  async watch(onChange: () => void): Promise<void> {
    const { timers, signal } = this.#deps;
    for (; !signal.aborted; await sleep(timers, WATCH_GAP_MS, signal)) {
      const version = this.#version;
      try {
        if (version === undefined) await sleep(timers, CRD_POLL_MS, signal);
        else {
          await this.#watchOnce(version, onChange);
          continue;
        }
      } catch (cause) {
        if (!hasStatus(cause, GONE) && !(await this.#isNotInstalled(cause))) throw cause;
      }
      await this.list();
      if ((version ?? this.#version) !== undefined) onChange();
    }
  }

  async #watchOnce(version: string, onChange: () => void): Promise<void> {
    const { client, signal } = this.#deps;
    const url = this.#urlWith({
      watch: "true",
      allowWatchBookmarks: "true",
      resourceVersion: version,
      timeoutSeconds: `${WATCH_SECONDS}`,
    });
    const silenceMs = () => WATCH_SECONDS * 1_000 + SILENCE_DEFAULT_MS;
    // A load balancer may cut a quiet watch, which must not cause a new list.
    const { chunks } = await client.open(url, { signal, silenceMs, isResumable: true });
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
      const hasChanged = this.#set(name, type === "DELETED" ? undefined : this.#parse(object));
      if (this.#weight > this.#weightMax) throw this.#tooMany();
      if (hasChanged) onChange();
    }
  }

  #urlWith(query: Readonly<Record<string, string>>): URL {
    const url = new URL(this.#url);
    for (const [name, value] of Object.entries(query)) url.searchParams.set(name, value);
    return url;
  }
}

const hasStatus = (cause: unknown, status: number): boolean =>
  cause instanceof SourceFailure && cause.status === status;
