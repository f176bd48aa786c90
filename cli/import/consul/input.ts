// The input of an import, and its reader for files. cli/import/read-consul.ts builds the same input
// from a running Consul.
import { lstatSync, readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { parseBoundedJson } from "#agent/api/bounded-json.ts";
import { DOCUMENTS_MAX, INPUT_VALUES_MAX } from "#agent/api/input-limits.ts";
import { isMapping } from "#agent/api/schema/document.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { readInputFiles } from "#cli/base/input-files.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import type { Advice, Loss } from "#cli/import/losses.ts";
import { Fields, type Origin } from "./fields.ts";
import { parseHcl } from "./hcl.ts";

export type Verdict = "allow" | "deny";

/** A config entry, or an intention as `/v1/connect/intentions` lists it. */
export interface RawEntry {
  readonly value: unknown;
  readonly location?: string;
}

export interface Upstream {
  readonly name: string;
  readonly localPort: number;
  readonly isQuery: boolean;
  /** In another datacenter, peer, partition or namespace. */
  readonly isRemote: boolean;
}

/** A service of Consul's catalog. */
export interface Registered {
  readonly ports: readonly number[];
  /** It has a sidecar, or is Connect-native. */
  readonly isMeshed: boolean;
  /**
   * A sidecar's registration has its own public listener, or an Envoy extension that may deny
   * calls.
   */
  readonly isProtected: boolean;
  readonly upstreams: readonly Upstream[];
}

export interface ConsulInput {
  readonly entries: readonly RawEntry[];
  /** The verdict for calls that no intention matches. */
  readonly defaultVerdict: Verdict;
  /** The one namespace and partition of Consul Enterprise that is imported. Default: `default`. */
  readonly namespace?: string | undefined;
  readonly partition?: string | undefined;
  /** This and the next two fields are unknown when importing from files. */
  readonly datacenter?: string | undefined;
  readonly catalog?: ReadonlyMap<string, Registered>;
  readonly losses?: readonly Loss[];
}

/**
 * `paths` are files, directories (their .hcl and .json files) and `-`. A file holds one entry, a
 * JSON list of entries, or an agent's `config_entries.bootstrap`. The losses name skipped files and
 * settings.
 */
export async function readEntryFiles(
  paths: readonly string[],
  terminal: Terminal,
  verdict: Verdict,
): Promise<Pick<ConsulInput, "entries" | "losses">> {
  const entries: RawEntry[] = [];
  const losses: Loss[] = [];
  const files = paths.flatMap((path) => filesOf(path, losses));
  for (const { location, text } of await readInputFiles(files, terminal))
    for (const one of [await parse(text, location)].flat())
      for (const value of unwrap(one, { location, entry: "agent", losses }, verdict))
        if (entries.push({ value, location }) > DOCUMENTS_MAX)
          throw new CommandFailure(`the input has more than ${DOCUMENTS_MAX} entries`, "split it");
  return { entries, losses };
}

const PROSE = /\.(?:md|txt)$|(?:^|\/)(?:README|LICENSE)$/i;

function filesOf(path: string, losses: Loss[]): string[] {
  if (statSync(path, { throwIfNoEntry: false })?.isDirectory() !== true) return [path];
  const all = readdirSync(path, { recursive: true, encoding: "utf8" })
    .filter((name) => !/(?:^|\/)\./.test(name) && !lstatSync(join(path, name)).isDirectory())
    .sort();
  // A skipped file could hold a deny. YAML is rejected by name, and other files are reported as
  // losses.
  const isRead = (name: string): boolean => /\.(?:hcl|json|ya?ml)$/i.test(name);
  const names = all.filter(isRead);
  const [effect, reason, hint] = SKIPPED;
  for (const name of all.filter((one) => !isRead(one) && !PROSE.test(one)))
    losses.push({ effect, entry: join(path, name), path: "", reason, hint });
  if (names.length === 0)
    throw new CommandFailure(`${path} holds no .hcl or .json file`, "name Consul's config entries");
  return names.map((name) => join(path, name));
}

const FROM_CONSUL = "import from the Consul that holds the entries: run the command without -f";

async function parse(text: string, location: string): Promise<unknown> {
  if (/^[ \t]*(?:apiVersion:|"apiVersion"\s*:)/m.test(text) || /\.ya?ml$/i.test(location))
    throw new CommandFailure(
      `${location}: YAML and Kubernetes resources are not read`,
      FROM_CONSUL,
    );
  if (/^\s*[[{]/.test(text)) return parseJson(text, location);
  const parsed = parseHcl(text);
  if (parsed.ok) return parsed.value;
  const { line, reason } = parsed.error;
  throw new CommandFailure(
    `${location}:${line}: cannot parse HCL: ${reason}`,
    `correct the file, or ${FROM_CONSUL}`,
  );
}

/** Rejects a repeated key, of which JSON.parse would drop the first value. */
async function parseJson(text: string, location: string): Promise<unknown> {
  const parsed = await parseBoundedJson(text, INPUT_VALUES_MAX);
  if (!parsed.ok) throw new CommandFailure(`${location} ${parsed.error}`, "split the file");
  // The parser's message may quote a private key.
  const { value } = parsed;
  if (value === undefined)
    throw new CommandFailure(`${location} is not valid JSON`, "find the place with `jq . FILE`");
  const open: Set<unknown>[] = [];
  for (const token of text.matchAll(/("[^"\\]*(?:\\.[^"\\]*)*")(\s*:)?|[{}]/g)) {
    const [whole, quoted = "", colon] = token;
    if (whole === "{") open.push(new Set());
    if (whole === "}") open.pop();
    if (colon === undefined) continue;
    const key: unknown = JSON.parse(quoted);
    if (open.at(-1)?.has(key)) {
      const line = text.slice(0, token.index).split("\n").length;
      throw new CommandFailure(`${location}:${line}: a key is given twice`, "merge the two values");
    }
    open.at(-1)?.add(key);
  }
  return value;
}

/** Returns the entries of an agent's configuration, or the value itself. */
function unwrap(value: unknown, origin: Origin, verdict: Verdict): unknown[] {
  if (!isMapping(value) || !("config_entries" in value)) return [value];
  const agent = new Fields(value, origin);
  const stated =
    agent.text("default_intention_policy") || agent.child("acl").text("default_policy");
  if (stated === "deny" && verdict === "allow") agent.report("", DENIES_BY_DEFAULT);
  if (Object.keys(value).length > 1) agent.report("", OTHER_SETTINGS);
  return agent.children("config_entries").flatMap((block) => {
    const entries = [block.take("bootstrap") ?? []].flat();
    block.loseRest();
    return entries;
  });
}

const SKIPPED: Advice = [
  "opens",
  "the import skips this file or link, which could hold a deny",
  "render a template to .hcl or .json, or name the path with -f",
];
const DENIES_BY_DEFAULT: Advice = [
  "opens",
  "this configuration denies by default, but --default-policy is allow",
  "import with --default-policy deny",
];
const OTHER_SETTINGS: Advice = [
  "todo",
  "the import translates only config_entries.bootstrap of an agent's configuration",
  "declare its services as Workloads; import from the running Consul if the entries changed later",
];
