// Typed access to one object of a config entry. It tracks which fields were read, so that all
// others are reported as losses. It accepts Consul's spellings: CamelCase, snake_case, and HCL
// blocks, which are lists of objects.

import { isMapping, type Mapping } from "#agent/api/schema/document.ts";
import { parseDuration } from "#agent/api/schema/duration.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Advice, Loss } from "#cli/import/losses.ts";
import { adviceFor, fieldKey, hasAdvice } from "./advice.ts";

const DEPTH_MAX = 32;

/** Shared by all objects of one entry. */
export interface Origin {
  readonly location: string | undefined;
  entry: string;
  readonly losses: Loss[];
}

/**
 * Getters return Go's zero value for an absent field, and throw a CommandFailure for a wrong type.
 */
export class Fields {
  readonly origin: Origin;
  readonly #path: string;
  readonly #given = new Map<string, readonly [written: string, value: unknown]>();
  readonly #read = new Set<string>();
  readonly #children = new Map<string, readonly Fields[]>();

  constructor(value: unknown, origin: Origin, path = "") {
    this.origin = origin;
    this.#path = path;
    for (const [name, item] of this.#pairs("", value)) {
      if (this.#given.has(fieldKey(name))) this.fail(name, "is given twice");
      this.#given.set(fieldKey(name), [name, item]);
    }
  }

  /** Whether the field has a nonzero value. Does not mark it as read. */
  has(name: string): boolean {
    return !isZero(this.#given.get(fieldKey(name))?.[1]);
  }

  text(name: string): string {
    return this.#text(name, this.take(name) ?? "");
  }

  oneOf<const T extends string>(name: string, choices: readonly T[]): T {
    const given = this.text(name).toLowerCase();
    const known = choices.filter((choice) => choice !== "").join(", ");
    return choices.find((choice) => choice === given) ?? this.fail(name, `must be one of ${known}`);
  }

  flag(name: string): boolean {
    const value = this.take(name) ?? false;
    if (value === true || value === "true") return true;
    return value === false || value === "false" ? false : this.fail(name, "must be true or false");
  }

  number(name: string, absent = 0): number {
    const value = this.take(name) ?? absent;
    const isNumber = typeof value === "number" || typeof value === "string";
    return isNumber && /^\d+(?:\.\d+)?$/.test(String(value))
      ? Number(value)
      : this.fail(name, "must be a number of at least 0");
  }

  /**
   * A Go duration, as text or in nanoseconds. Consul uses a negative value to disable a timeout.
   */
  durationMs(name: string): number {
    const value = this.take(name) ?? 0;
    if (typeof value === "number") return Math.sign(value) * Math.ceil(Math.abs(value) / 1e6);
    const text = this.#text(name, value) || "0";
    const parsed = parseDuration(text.replace(/^-/, ""));
    if (!parsed.ok) return this.fail(name, parsed.error);
    return text.startsWith("-") ? -parsed.value : parsed.value;
  }

  texts(name: string): string[] {
    return [this.take(name) ?? []].flat().map((item) => this.#text(name, item));
  }

  /** A map whose keys are data, such as header names. */
  textMap(name: string): Record<string, string> {
    const pairs = this.#pairs(name, this.take(name));
    return Object.fromEntries(pairs.map(([key, value]) => [key, this.#text(name, value)]));
  }

  child(name: string): Fields {
    const [found] = this.#below(name, (value) => [this.#at(value, name)]);
    return found ?? this.fail(name, "must be an object");
  }

  children(name: string): readonly Fields[] {
    return this.#below(name, (value) =>
      [value ?? []].flat().map((item, i) => this.#at(item, `${name}[${i}]`)),
    );
  }

  /** A map of objects, by key. */
  named(name: string): readonly (readonly [string, Fields])[] {
    const pairs = this.#pairs(name, this.take(name)).sort(([a], [b]) => (a < b ? -1 : 1));
    const found = pairs.map(([key, value]) => [key, this.#at(value, `${name}.${key}`)] as const);
    this.#below(name, () => found.map(([, fields]) => fields));
    return found;
  }

  /** Returns the raw value, and marks the field as read. */
  take(name: string): unknown {
    this.#read.add(fieldKey(name));
    return this.#given.get(fieldKey(name))?.[1] ?? undefined;
  }

  /** Marks fields as read without using them, such as Consul's bookkeeping. */
  skip(...names: readonly string[]): void {
    for (const name of names) this.take(name);
  }

  /**
   * Reports the field (or this object, for "") as a loss, and marks everything below it as read.
   */
  lose(name: string, advice: Advice): void {
    this.report(name, advice);
    for (const key of name === "" ? this.#given.keys() : [fieldKey(name)]) {
      this.#read.add(key);
      this.#children.delete(key);
    }
  }

  /** Reports a loss for the field, without marking it as read. */
  report(name: string, [effect, reason, hint]: Advice): void {
    const { location, entry, losses } = this.origin;
    const where = location === undefined ? {} : { location };
    losses.push({ effect, ...where, entry, path: this.#pathOf(name), reason, hint });
  }

  /** Whether an unread field of unknown meaning remains in this object, or with `isDeep` below it. */
  hasUnknown(isDeep = true): boolean {
    const below = isDeep ? [...this.#children.values()].flat() : [];
    return this.#unread().some((name) => !hasAdvice(name)) || below.some((one) => one.hasUnknown());
  }

  /** Reports all unread fields as losses, recursively. */
  loseRest(): void {
    for (const name of this.#unread()) this.lose(name, adviceFor(name));
    for (const child of [...this.#children.values()].flat()) child.loseRest();
  }

  fail(name: string, reason: string, hint = "correct the entry, and import again"): never {
    const { location, entry } = this.origin;
    const where = [location, entry, this.#pathOf(name)].filter(Boolean).join(": ");
    throw new CommandFailure(`${where} ${reason}`, hint);
  }

  #unread(): string[] {
    return [...this.#given]
      .filter(([key, [, value]]) => !this.#read.has(key) && !isZero(value))
      .map(([, [written]]) => written);
  }

  #below(name: string, make: (value: unknown) => readonly Fields[]): readonly Fields[] {
    return this.#children.getOrInsertComputed(fieldKey(name), () => make(this.take(name)));
  }

  #at(value: unknown, name: string): Fields {
    return new Fields(value, this.origin, this.#pathOf(name));
  }

  #pathOf(name: string): string {
    return [this.#path, name].filter(Boolean).join(".");
  }

  #text(name: string, value: unknown): string {
    if (typeof value === "number") return String(value);
    return typeof value === "string" ? value : this.fail(name, "must be text");
  }

  #pairs(name: string, value: unknown): [string, unknown][] {
    const blocks: unknown[] = [value ?? []].flat();
    if (!blocks.every((one): one is Mapping => isMapping(one)))
      return this.fail(name, "must be an object");
    const pairs = blocks.flatMap((block) => Object.entries(block));
    if (new Set(pairs.map(([key]) => key)).size < pairs.length) this.fail(name, "has a key twice");
    return pairs;
  }
}

/** Consul's API prints many fields that were never set. */
function isZero(value: unknown, depth = 0): boolean {
  if (typeof value !== "object" || value === null) return !value || value === "0s";
  return depth < DEPTH_MAX && Object.values(value).every((item) => isZero(item, depth + 1));
}
