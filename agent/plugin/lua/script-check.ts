// Finds the calls of a script that cannot work, by the table of api.ts. A dry load runs only the top
// level, so this reads the handlers' text. It goes by names, and trusts each name that the script
// defines. It is no security boundary: the sandbox has no files or environment in any case.
import { WORKLOAD_VARIABLES } from "#agent/contracts/filters/plugin-variables.ts";
import { FILTER_NAMESPACES, JWT_AUTHN } from "#agent/plugin/attributes.ts";
import {
  type ApiEntry,
  type Gap,
  LOG_METHODS,
  LUA_LIBRARIES,
  LUA_OBJECTS,
  UNSUPPORTED,
} from "./api.ts";
import { readTokens, type Token } from "./tokens.ts";

export interface ScriptProblem {
  readonly severity: "error" | "warning";
  /** From 1. */
  readonly line: number;
  /** Ends with the next action. */
  readonly message: string;
}

type Finding = Omit<ScriptProblem, "line">;

const PROBLEMS_MAX = 20;
/** The length of `handle:streamInfo():dynamicMetadata():get(`. */
const CALL_CHAIN_TOKENS_MAX = 12;

const LIBRARIES = new Map(
  Object.entries(LUA_LIBRARIES).map(([name, members]) => [name, new Map(Object.entries(members))]),
);
const METHODS = new Map(
  [...Object.values(LUA_OBJECTS), LOG_METHODS, LUA_LIBRARIES["string"] ?? {}].flatMap((members) =>
    Object.entries(members),
  ),
);
/** A script calls these after it has tested the result of io.open(). */
const FILE_METHODS = ["close", "flush", "lines", "read", "seek", "setvbuf", "write"];
/** Undefined stands for the top level. */
const ENTRY_POINTS = [undefined, "envoy_on_request", "envoy_on_response"];
const LOADERS = ["require", "loadfile", "dofile"];
/** As in interpreter/library.lua. */
const RANDOM_FILES = ['"/dev/urandom"', '"/dev/random"', '"/proc/sys/kernel/random/uuid"'];
const MODULES = [...LIBRARIES.keys(), "table.new", "table.clear", "cjson", "cjson.safe", "json"];
/** With these, a script can define names that its text does not show. */
const DYNAMIC = ["_G", "load", "loadstring", "setfenv", "preload", "loaded"];
const KNOWN_KEYS: readonly string[] = [
  ...FILTER_NAMESPACES,
  "envoy.filters.http.lua",
  "envoy.lua",
  "envoy.string",
];

/** `clusters` are the names that EnvoyFilters define. Each message appears once, errors first. */
export function checkScript(source: string, clusters: readonly string[] = []): ScriptProblem[] {
  const script = new Script(readTokens(source), clusters);
  const problems = new Map<string, ScriptProblem>();
  for (const [at, { line }] of script.tokens.entries()) {
    const finding = script.check(at);
    const key = `${finding?.severity} ${finding?.message}`;
    if (finding !== undefined && !problems.has(key)) problems.set(key, { ...finding, line });
  }
  return [...problems.values()]
    .sort((a, b) => Number(a.severity !== "error") - Number(b.severity !== "error"))
    .slice(0, PROBLEMS_MAX);
}

const warning = (message: string): Finding => ({ severity: "warning", message });

class Script {
  readonly tokens: readonly Token[];
  readonly #clusters: readonly string[];
  readonly #texts: ReadonlySet<string>;
  /** Names that occur other than to be called or indexed. The script may define or test them. */
  readonly #mentioned = new Set<string>();
  /** Names that the script compares with nil, or uses as a condition. */
  readonly #tested = new Set<string>();
  /** Names that the script iterates over, or indexes with an issuer. */
  readonly #searchedForIssuer = new Set<string>();
  /** For each assigned name: whether all its assignments are of the form `handle:headers()`. */
  readonly #isHeaderMap = new Map<string, boolean>();
  /** The functions that can run outside pcall(). */
  readonly #unprotected = new Set(ENTRY_POINTS);

  constructor(tokens: readonly Token[], clusters: readonly string[]) {
    this.tokens = tokens;
    this.#clusters = clusters;
    this.#texts = new Set(tokens.map(({ text }) => text));
    for (const [at, token] of tokens.entries()) if (token.is === "name") this.#noteName(at, token);
    const references = tokens.filter(({ is, isProtected }) => is === "name" && !isProtected);
    const byFunction = Map.groupBy(references, ({ within }) => within);
    for (const name of this.#unprotected)
      for (const { text } of byFunction.get(name) ?? []) this.#unprotected.add(text);
  }

  #noteName(at: number, { text, within }: Token): void {
    if (within === text || !this.#isUsed(at)) this.#mentioned.add(text);
    if (this.#isIndexedByIssuer(at) || this.#follows(at, "pairs ("))
      this.#searchedForIssuer.add(text);
    if (this.#isTest(at, at)) this.#tested.add(text);
    if (this.#text(at + 1) === "=" && this.#isHeaderMap.get(text) !== false)
      this.#isHeaderMap.set(text, this.#follows(at + 7, ": headers ( )") && !this.#isUsed(at + 6));
  }

  check(at: number): Finding | undefined {
    const { is, text } = this.tokens[at] as Token;
    if (is === "string") return this.#checkString(at, text.slice(1, -1));
    if (is !== "name" || this.#text(at - 1) === ".") return undefined;
    if (this.#text(at - 1) === ":") return this.#checkMethod(at, text);
    if (text === "require") return this.#checkRequire(at);
    const library = this.#text(at + 1) === "." ? LIBRARIES.get(text) : undefined;
    if (library !== undefined) return this.#checkMember(at, library);
    if (this.#mentioned.has(text) || text === "self") return undefined;
    return this.#checkEntry(at, at, text, LIBRARIES.get("_G")?.get(text));
  }

  #checkMember(at: number, library: ReadonlyMap<string, ApiEntry>): Finding | undefined {
    const member = this.#text(at + 2);
    const name = `${this.#text(at)}.${member}`;
    const entry = library.get(member);
    const mayBeOwn =
      this.#mentioned.has(this.#text(at)) || this.#mentioned.has(member) || MODULES.includes(name);
    const isDefinition = this.#text(at - 1) === "function" || this.#text(at + 3) === "=";
    if (isDefinition || (entry === undefined && mayBeOwn)) return undefined;
    if (name === "os.getenv" && this.#readsWorkloadVariable(at + 2)) return undefined;
    if (name === "io.open" && this.#mayOpenRandomFile(at + 2)) return undefined;
    return this.#checkEntry(at, at + 2, name, entry);
  }

  #readsWorkloadVariable(at: number): boolean {
    const name = this.#stringArgument(at)?.text.slice(1, -1) ?? "";
    return WORKLOAD_VARIABLES.has(name) && this.#text(at + 3) === ")";
  }

  #mayOpenRandomFile(at: number): boolean {
    const path = this.#stringArgument(at)?.text;
    return RANDOM_FILES.some((file) =>
      path === undefined ? this.#texts.has(file) : path === file,
    );
  }

  #checkMethod(at: number, name: string): Finding | undefined {
    // `set` is the usual mistake for `replace`, and other objects have a method of that name.
    const isOfHeaders =
      this.#follows(at, ": headers ( ) :") || this.#isHeaderMap.get(this.#text(at - 2));
    if (name === "set" && isOfHeaders)
      return this.#failure(at, "headers have no method set: use replace");
    const entry = METHODS.get(name);
    const isOwn = entry === undefined || name === "dump";
    if (isOwn && (this.#mentioned.has(name) || FILE_METHODS.includes(name))) return undefined;
    if (["decode", "encode"].includes(name) && this.#texts.has('"json"')) return undefined;
    // The method may belong to an optional module.
    if (isOwn && LOADERS.some((loader) => this.#texts.has(loader)))
      return warning(unknownName(name));
    return this.#checkEntry(at, at, name, entry);
  }

  /** The name is tokens[first..last]. */
  #checkEntry(
    first: number,
    last: number,
    name: string,
    entry: ApiEntry | undefined,
  ): Finding | undefined {
    if (entry === undefined) {
      const mayExist = this.#isDynamic || this.#texts.has(`"${name}"`);
      return mayExist ? warning(unknownName(name)) : this.#failure(first, unknownName(name));
    }
    if (entry.is === "unavailable")
      return this.#failure(first, `${name} ${UNSUPPORTED}: ${entry.advice}`);
    if (entry.is === "different") return warning(`${name} differs from Envoy: ${entry.advice}`);
    return entry.is === "nil" ? this.#checkNil(first, last, name, entry) : undefined;
  }

  #checkNil(first: number, last: number, name: string, { advice }: Gap): Finding {
    const message = `${name} always returns nil: ${advice}`;
    const end = this.tokens[last + 1]?.closedAt ?? last + 1;
    if (this.#isTest(first, end) || this.#tested.has(this.#assignedName(first)))
      return warning(message);
    // `key == os.getenv("KEY")` admits a request without a key, and raises nothing for pcall().
    return name === "os.getenv" ? { severity: "error", message } : this.#failure(first, message);
  }

  #checkRequire(at: number): Finding | undefined {
    const argument = this.#stringArgument(at);
    const name = argument?.text.slice(1, -1);
    if (name === undefined ? !this.#isUsed(at) : MODULES.includes(name)) return undefined;
    const message = `require of ${argument?.text ?? "a file"} ${UNSUPPORTED}: copy the module's Lua code into the script`;
    const mayBeOwn = this.#texts.has("preload") || this.#texts.has("loaded");
    // Libraries such as dkjson load an optional module in a function that rarely runs.
    const isCertain = ENTRY_POINTS.includes(this.tokens[at]?.within);
    return mayBeOwn || !isCertain ? warning(message) : this.#failure(at, message);
  }

  #checkString(at: number, text: string): Finding | undefined {
    if (this.#follows(at, ": httpCall (") && this.#text(at + 1) === ",")
      return this.#checkCluster(at, text);
    if (text === JWT_AUTHN && !this.#findsClaims(at))
      return warning(
        "a token's claims are under `payload` and under its issuer: read one of these keys",
      );
    if (!/^envoy\.[\w.]+$/.test(text) || KNOWN_KEYS.includes(text)) return undefined;
    if (this.#follows(at - 2, ": set (") && this.#texts.has("filterState"))
      return this.#failure(at, `the filter state factory ${text} ${UNSUPPORTED}: use envoy.string`);
    return warning(
      `no filter of Ironmesh reads or writes ${text}: use a header, unless only plug-ins need it`,
    );
  }

  /** True if the script reads `payload`, iterates over the namespace, or indexes it with an issuer. */
  #findsClaims(at: number): boolean {
    if (this.#texts.has("payload") || this.#texts.has('"payload"')) return true;
    let first = at;
    while (first > at - CALL_CHAIN_TOKENS_MAX && this.#text(first - 1) !== "=") first--;
    return (
      this.#isIndexedByIssuer(at + 1) || this.#searchedForIssuer.has(this.#assignedName(first))
    );
  }

  /** An issuer is a URL, a host name or an e-mail address, unlike a key of `payload_in_metadata`. */
  #isIndexedByIssuer(at: number): boolean {
    return this.#text(at + 1) === "[" && /^".+[.:@]/.test(this.#text(at + 2));
  }

  #checkCluster(at: number, name: string): Finding | undefined {
    if (this.#clusters.includes(name) || /^outbound\|\d+\|\|[^|]+$/.test(name)) return undefined;
    const advice = "name the service as outbound|PORT||HOST";
    return name.includes("|")
      ? this.#failure(at, `the cluster ${name} ${UNSUPPORTED}: ${advice}`)
      : warning(`httpCall fails unless another EnvoyFilter adds the cluster ${name}: ${advice}`);
  }

  /** An error, unless the token runs only within pcall(), or in a function that nothing calls. */
  #failure(at: number, message: string): Finding {
    const { isProtected, within } = this.tokens[at] as Token;
    return {
      severity: isProtected || !this.#unprotected.has(within) ? "warning" : "error",
      message,
    };
  }

  /** True if the code around tokens[first..last] handles their value nil. */
  #isTest(first: number, last: number): boolean {
    if (this.#follows(first, "tonumber (")) return this.#text(last + 2) === "or";
    if (["==", "~=", ".."].includes(this.#text(first - 1))) return false;
    const next = this.#text(last + 1);
    if (next === "==" || next === "~=") return /^(?:nil$|")/.test(this.#text(last + 2));
    return this.#text(first - 1) === "not" || ["or", "and", "then"].includes(next);
  }

  /** Returns `a` if the token follows `a =`, `a, b =` or `a, b = pcall(`, and otherwise "". */
  #assignedName(last: number): string {
    let at = last;
    // Skips earlier alternatives, as in `a = os.getenv("A") or os.getenv("B")`.
    while (this.#follows(at, ") or") && this.#follows(at - 3, "os . getenv (")) at -= 7;
    const sign = this.#follows(at, "pcall (") || this.#follows(at, "tonumber (") ? at - 3 : at - 1;
    if (this.#text(sign) !== "=") return "";
    const isSecond =
      this.#text(sign - 2) === "," &&
      this.#text(sign - 4) !== "=" &&
      this.tokens[sign - 3]?.is === "name";
    return this.#text(isSecond ? sign - 3 : sign - 1);
  }

  /** The first argument of the function that tokens[at] names, if it is a literal. */
  #stringArgument(at: number): Token | undefined {
    return this.tokens.slice(at + 1, at + 3).find(({ is }) => is === "string");
  }

  /** True if the name is called or indexed. */
  #isUsed(at: number): boolean {
    return /^(?:[(.:{[]$|")/.test(this.#text(at + 1));
  }

  get #isDynamic(): boolean {
    return DYNAMIC.some((name) => this.#texts.has(name));
  }

  #follows(at: number, spacedTokens: string): boolean {
    return spacedTokens
      .split(" ")
      .every((text, i, all) => this.#text(at - all.length + i) === text);
  }

  #text(at: number): string {
    return this.tokens[at]?.text ?? "";
  }
}

const unknownName = (name: string): string =>
  `${name} is defined neither by Envoy nor by the script: correct the name, or define it`;
