// Compiles the Compression resources of a workload into a list, the most specific first.

import type { CompressionSpec } from "#agent/api/ironmesh/compression.ts";
import type { Encoding } from "#agent/contracts/filters/content-encoder.ts";
import type { OperationMatch } from "#agent/policy/authorization-rules.ts";
import type { Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { PolicyScope } from "#agent/policy/policy-scope.ts";
import type { FilterInputs } from "./filter-inputs.ts";
import { compileSelection, selectPolicies } from "./selected-policies.ts";

declare module "../../local-workload.ts" {
  interface FilterConfigs {
    /** The first that matches a request applies. */
    readonly compression?: readonly CompressionPolicy[] | undefined;
  }
}

interface CompressionPolicy {
  /** `NAMESPACE/NAME`. */
  readonly name: string;
  readonly scope: PolicyScope;
  /** Empty: all requests. */
  readonly to: readonly OperationMatch[];
  /** In order of preference. Empty if the policy disables compression. */
  readonly encodings: readonly Encoding[];
  readonly contentTypes: readonly string[];
  readonly minBytes: number;
}

const DEFAULT_LEVELS = { zstd: 3, br: 4, gzip: 6 };
const DEFAULT_ENCODINGS: NonNullable<CompressionSpec["encodings"]> = [
  { name: "zstd" },
  { name: "br" },
  { name: "gzip" },
];
const DEFAULT_MIN_BYTES = 1_024;
const DEFAULT_CONTENT_TYPES = [
  "text/*",
  "*+json",
  "*+xml",
  "application/json",
  "application/x-ndjson",
  "application/xml",
  "application/javascript",
  "application/x-javascript",
  "application/wasm",
  "font/otf",
  "font/ttf",
  "image/x-icon",
  "image/vnd.microsoft.icon",
];

export function compileCompression(inputs: FilterInputs): CompressionPolicy[] | undefined {
  const { workload, sources, mesh } = inputs;
  const rankOf = ({ namespace, spec }: Rule<CompressionSpec>): number =>
    (spec.disabled === true ? 0 : 8) + // an exemption can protect secrets, so nothing overrides it
    (namespace === mesh.rootNamespace && namespace !== workload.namespace ? 4 : 0) +
    (spec.to === undefined ? 2 : 0) +
    ((spec.selector ?? spec.targetRefs) === undefined ? 1 : 0);
  const sorted = sources.Compression.toSorted((a, b) => rankOf(a) - rankOf(b));
  const policies = selectPolicies(sorted, inputs).map(({ name, scope, spec }) => {
    const { to, disabled, encodings = DEFAULT_ENCODINGS, contentTypes, minBytes } = spec;
    return {
      name,
      scope,
      to: compileSelection(to, inputs),
      encodings: disabled
        ? []
        : encodings.map(({ name, level = DEFAULT_LEVELS[name] }) => ({ name, level })),
      contentTypes: contentTypes ?? DEFAULT_CONTENT_TYPES,
      minBytes: minBytes ?? DEFAULT_MIN_BYTES,
    };
  });
  return policies.length === 0 ? undefined : policies;
}
