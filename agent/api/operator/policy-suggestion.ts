// The response of GET /v1/policy/suggestion?namespace=&workload=, for `meshctl policy suggest`.
import type { ResourceDocument } from "#agent/api/schema/document.ts";

export interface PolicySuggestion {
  /** One ALLOW policy for each workload with allowed calls. */
  readonly policies: readonly ResourceDocument[];
  /** The rules of these workloads' policies that no recorded call can have matched. */
  readonly unusedRules: readonly UnusedRule[];
  /** As in Prediction. */
  readonly overMs?: number | undefined;
  /** Sentences about missing records, and about calls and workloads that were left out. */
  readonly warnings: readonly string[];
}

export interface UnusedRule {
  /** `NAMESPACE/NAME` of an AuthorizationPolicy. */
  readonly policy: string;
  readonly action: "allow" | "deny";
  /** Index into `spec.rules`. */
  readonly rule: number;
}
