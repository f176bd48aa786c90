// The announcement of an agent that lacks the telemetry features, for tests of version skew.
import { ENFORCED_BY_ALL } from "../../../agent/policy/fail-closed/baseline.ts";
import { ENFORCED_SINCE } from "../../../agent/policy/fail-closed/enforced-fields.ts";

const TELEMETRY_FIELD =
  /^Telemetry\.|^MeshConfig\.(defaultProviders|accessLog|extensionProviders\.(?!name|envoyExtAuthz))/;

export const WITHOUT_TELEMETRY_FIELDS = [...ENFORCED_BY_ALL, ...ENFORCED_SINCE].filter(
  (word) => !TELEMETRY_FIELD.test(word),
);
