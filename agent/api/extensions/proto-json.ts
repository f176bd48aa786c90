// Reads a message in protobuf's JSON form, in which a field has a snake-case and a camel-case name.
// It records the fields that were read, so that no other field is ignored silently.
// https://protobuf.dev/programming-guides/json/
import { isMapping, type Mapping } from "#agent/api/schema/document.ts";
import type { Finding } from "#agent/api/schema/metadata.ts";
import type { SpecPath } from "./plugin-code.ts";

const camelCase = (name: string): string => name.replace(/_(.)/g, (_, next) => next.toUpperCase());

/** Methods take snake-case names. An absent message reads as an empty one. */
export class ProtoMessage {
  readonly path: SpecPath;
  readonly findings: Finding[];
  readonly #value: Mapping;
  readonly #read = new Set<string>();
  readonly #children = new Map<string, ProtoMessage>();

  constructor(value: unknown, path: SpecPath = [], findings: Finding[] = []) {
    this.path = path;
    this.findings = findings;
    this.#value = isMapping(value) ? value : {};
    if (value !== undefined && !isMapping(value))
      findings.push({ path, reason: "must be a mapping", severity: "error" });
  }

  #key(name: string): string {
    return Object.hasOwn(this.#value, camelCase(name)) ? camelCase(name) : name;
  }

  pathOf(name: string): SpecPath {
    return [...this.path, this.#key(name)];
  }

  has(name: string): boolean {
    return (this.#value[this.#key(name)] ?? undefined) !== undefined;
  }

  value(name: string): unknown {
    const key = this.#key(name);
    if (key !== name && Object.hasOwn(this.#value, name) && !this.#read.has(name))
      this.findings.push({
        path: [...this.path, name],
        reason: `is the same field as \`${key}\`: merge the two`,
        severity: "error",
      });
    this.#read.add(key).add(name);
    return this.#value[key] ?? undefined;
  }

  text(name: string): string | undefined {
    const value = this.value(name);
    return value === undefined || typeof value === "string"
      ? value
      : this.reject(name, "must be text");
  }

  /** Protobuf accepts a number in quotes too. */
  count(name: string, max = 2 ** 32 - 1): number | undefined {
    const value = this.value(name);
    if (value === undefined) return undefined;
    return typeof value !== "object" && /^\d+$/.test(String(value)) && Number(value) <= max
      ? Number(value)
      : this.reject(name, `must be a whole number from 0 to ${max}`);
  }

  /** Returns a google.protobuf.Duration as text. */
  duration(name: string): string | undefined {
    if (typeof this.value(name) !== "object") return this.text(name);
    const parts = this.message(name);
    return `${(parts.count("seconds") ?? 0) + (parts.count("nanos") ?? 0) / 1e9}s`;
  }

  flag(name: string): boolean | undefined {
    return this.oneOf(name, [true, false]);
  }

  texts(name: string): string[] {
    const value = this.value(name) ?? [];
    if (Array.isArray(value) && value.every((item) => typeof item === "string")) return value;
    return this.reject(name, "must be a list of texts") ?? [];
  }

  /** The names of the fields, or the keys of a map. */
  keys(): string[] {
    return Object.keys(this.#value);
  }

  /** Returns a message as it is written. All of its fields count as read. */
  copy(name: string): unknown {
    this.#children.delete(JSON.stringify(this.pathOf(name)));
    return this.value(name);
  }

  /** The nested message at a path such as `listener.filter_chain`. */
  at(path: string): ProtoMessage {
    return path.split(".").reduce((parent: ProtoMessage, name) => parent.message(name), this);
  }

  oneOf<const T>(name: string, values: readonly T[]): T | undefined {
    const value = this.value(name) as T | undefined;
    return value === undefined || values.includes(value)
      ? value
      : this.reject(
          name,
          `must be ${values.join(" or ")}, not ${JSON.stringify(value).slice(0, 80)}`,
        );
  }

  message(name: string): ProtoMessage {
    return this.#child(this.value(name), this.pathOf(name));
  }

  list(name: string): ProtoMessage[] {
    const value = this.value(name) ?? [];
    if (!Array.isArray(value)) return this.reject(name, "must be a list") ?? [];
    return value.map((item, i) => this.#child(item, [...this.pathOf(name), i]));
  }

  /** Unpacks a google.protobuf.Any, and a TypedStruct within it. The type has no URL prefix. */
  any(name: string): { readonly type: string; readonly message: ProtoMessage } {
    const outer = this.message(name);
    const isWrapped = outer.text("@type")?.endsWith(".TypedStruct") === true;
    const type =
      outer
        .text(isWrapped ? "type_url" : "@type")
        ?.split("/")
        .at(-1) ?? "";
    return { type, message: isWrapped ? outer.message("value") : outer };
  }

  #child(value: unknown, path: SpecPath): ProtoMessage {
    const id = JSON.stringify(path);
    return this.#children.getOrInsertComputed(
      id,
      () => new ProtoMessage(value, path, this.findings),
    );
  }

  reject(name: string, reason: string): undefined {
    this.value(name);
    this.findings.push({ path: this.pathOf(name), reason, severity: "error" });
    return undefined;
  }

  /** Reports each of these fields that is set. */
  unsupported(names: readonly string[], advice: string): void {
    for (const name of names) if (this.has(name)) this.reject(name, `is not supported: ${advice}`);
  }

  /** Warns about each of these fields that is set. */
  withoutEffect(names: readonly string[], why: string): void {
    for (const name of names)
      if (this.value(name) !== undefined)
        this.findings.push({
          path: this.pathOf(name),
          reason: `has no effect: ${why}`,
          severity: "warning",
        });
  }

  /** The paths of all fields that were not read, also those of nested messages. */
  unread(): SpecPath[] {
    return [
      ...Object.keys(this.#value)
        .filter((key) => !this.#read.has(key) && this.#value[key] !== null)
        .map((key) => [...this.path, key]),
      ...[...this.#children.values()].flatMap((child) => child.unread()),
    ];
  }
}
