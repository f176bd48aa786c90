// The announcement of an agent that lacks the telemetry features, for tests of version skew.
import { ENFORCED } from "#agent/policy/fail-closed/enforced-fields.ts";

const TELEMETRY_FIELD =
  /^Telemetry\.|^MeshConfig\.(defaultProviders|accessLog|extensionProviders\.(?!name|envoyExtAuthz))/;

export const WITHOUT_TELEMETRY_FIELDS = ENFORCED.filter((word) => !TELEMETRY_FIELD.test(word));
