// The step of an admin's `apply` for plug-ins. It fetches and pins their modules, and starts each
// script and module once in the sandbox. It runs before the change takes its turn in the write path,
// so a slow download delays no other change.

import {
  digestLine,
  type ModuleSource,
  parseModuleUrl,
  pinnedDigest,
  qualifiedUrl,
  REGISTRY_ADVICE,
} from "#agent/api/extensions/module-source.ts";
import type { PluginCode } from "#agent/api/extensions/plugin-code.ts";
import { configuredLimits } from "#agent/api/extensions/plugin-limits.ts";
import { pluginCodesOf, withModuleDigests } from "#agent/api/extensions/plugin-resources.ts";
import { pathText } from "#agent/api/parse-resource.ts";
import { refOf, specOf, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import {
  limitExceeded,
  PLUGIN_LIMITS,
  type PluginLimits,
} from "#agent/contracts/filters/plugin-limits.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { compileCode } from "#agent/policy/compile/workloads/plugins.ts";
import type { SandboxCode } from "#agent/policy/plugins.ts";
import { type CodeProblem, checkCode } from "./code-check.ts";
import { type ModuleLibrary, STORED_BYTES_MAX } from "./module-library.ts";

export interface AdmissionRequest {
  readonly documents: readonly ResourceDocument[];
  /** The stored resources, by refOf(). */
  readonly stored: ReadonlyMap<string, ResourceDocument>;
  /** The stored MeshConfig. One among `documents` replaces it. */
  readonly meshConfig?: ResourceDocument | undefined;
  /** The documents are earlier stored ones, and must get exactly their earlier modules. */
  readonly isUndo: boolean;
  readonly isDryRun: boolean;
  /** Checks only the scripts, and fetches nothing. */
  readonly skipsModules?: boolean;
}
export type Admitted = Result<
  { readonly documents: readonly ResourceDocument[]; readonly warnings: readonly Problem[] },
  readonly Problem[]
>;

interface AdmissionDeps {
  readonly library: Pick<ModuleLibrary, "read" | "add">;
  fetch(source: ModuleSource): Promise<Result<Uint8Array, string>>;
  /** Starts the code in the sandbox. `bytes` is the module of Wasm code. */
  start(
    code: SandboxCode,
    bytes?: Uint8Array,
    limits?: PluginLimits,
  ): Promise<Result<unknown, string>>;
}

const STORE_FULL = `the mesh's Wasm modules would exceed ${STORED_BYTES_MAX / 1_048_576} MiB: delete unused plug-ins, and try again in 5 minutes`;

export class PluginAdmission {
  readonly #request: AdmissionRequest;
  readonly #deps: AdmissionDeps;
  readonly #modules = new Map<string, Uint8Array>();
  readonly #fetched = new Map<string, Result<Uint8Array, string>>();
  readonly #problems: Problem[] = [];

  constructor(request: AdmissionRequest, deps: AdmissionDeps) {
    this.#request = request;
    this.#deps = deps;
  }

  /** Returns the documents with their modules' digests. Rejects with StoreUnavailable. */
  async run(): Promise<Admitted> {
    const documents: ResourceDocument[] = [];
    for (const document of this.#request.documents) {
      const lines = new Set<string>();
      for (const code of pluginCodesOf(document)) {
        if (code.is === "wasm" && this.#request.skipsModules) continue;
        const line = await this.#admit(code, document);
        if (line.ok) lines.add(line.value);
        else this.#report(document, code, { reason: line.error, severity: "error" });
      }
      documents.push(withModuleDigests(document, [...lines].filter(Boolean).join("\n")));
    }
    if (this.#problems.some(({ severity }) => severity === "error")) return err(this.#problems);
    const fits =
      this.#modules.size === 0 ||
      (await this.#deps.library.add(this.#modules, this.#request.isDryRun));
    return fits
      ? ok({ documents, warnings: this.#problems })
      : err([{ path: "", reason: STORE_FULL, severity: "error" }]);
  }

  #report(document: ResourceDocument, code: PluginCode, problem: CodeProblem): void {
    this.#problems.push({
      document: titleOf(document),
      path: pathText(["spec", ...code.path]),
      ...problem,
    });
  }

  /** Returns the module's line of the annotation, which is empty for a script. */
  async #admit(code: PluginCode, document: ResourceDocument): Promise<Result<string, string>> {
    const bytes = code.is === "wasm" ? await this.#moduleOf(code.module, document) : ok(undefined);
    if (!bytes.ok) return bytes;
    const problems = checkCode(code, bytes.value, this.#request.documents);
    for (const problem of problems) this.#report(document, code, problem);
    if (code.is === "ext_proc") return ok("");
    // A start would report the same call again, without the advice.
    if (problems.some(({ severity }) => severity === "error")) return ok("");
    const limits = this.#limitsOf(document);
    if (bytes.value !== undefined && bytes.value.length > limits.moduleBytes)
      return err(limitExceeded("names a module that", "moduleBytes", limits.moduleBytes));
    const started = await this.#deps.start(compileCode(code, undefined), bytes.value, limits);
    if (!started.ok) return started;
    if (code.is === "lua" || bytes.value === undefined) return ok("");
    const digest = sha256Hex(bytes.value);
    this.#modules.set(digest, bytes.value);
    return ok(digestLine(digest, code.module));
  }

  get #meshConfig() {
    const { documents, meshConfig } = this.#request;
    const config = documents.find(({ kind }) => kind === "MeshConfig") ?? meshConfig;
    return config && specOf(config, "MeshConfig");
  }

  #limitsOf({ metadata: { namespace, name } }: ResourceDocument): PluginLimits {
    const spec = this.#meshConfig?.pluginLimits;
    return { ...PLUGIN_LIMITS, ...configuredLimits(spec, `${namespace}/${name}`) };
  }

  async #moduleOf(
    source: ModuleSource,
    document: ResourceDocument,
  ): Promise<Result<Uint8Array, string>> {
    if (this.#modules.values().reduce((sum, { length }) => sum + length, 0) > STORED_BYTES_MAX)
      return err(`is not fetched, because ${STORE_FULL}`);
    const { isUndo, stored } = this.#request;
    const earlier = isUndo ? document : stored.get(refOf(document));
    const pin =
      isUndo || !isAlwaysFetched(source)
        ? pinnedDigest(earlier?.metadata.annotations, source)
        : undefined;
    const sha256 = pin ?? source.sha256;
    const known = pin && (this.#modules.get(pin) ?? (await this.#deps.library.read(pin)));
    // A new URL is fetched even if its `sha256` is stored, so that a stale `sha256` is an error.
    if (known) return ok(known);
    const url = qualifiedUrl(source, this.#meshConfig?.defaultImageRegistry);
    if (url === undefined) return err(`names no registry: ${REGISTRY_ADVICE}`);
    const key = JSON.stringify([url, sha256, source.imagePullSecret]);
    const fetched = this.#fetched.get(key) ?? (await this.#deps.fetch({ ...source, url, sha256 }));
    this.#fetched.set(key, fetched);
    return fetched;
  }
}

function isAlwaysFetched(source: ModuleSource): boolean {
  const { sha256, imagePullPolicy: policy = "UNSPECIFIED_POLICY" } = source;
  const parsed = parseModuleUrl(source);
  if (sha256 || !parsed.ok) return false;
  if (policy !== "UNSPECIFIED_POLICY") return policy === "Always";
  const location = parsed.value;
  return location.is === "file" || (location.is === "oci" && location.reference === "latest");
}
