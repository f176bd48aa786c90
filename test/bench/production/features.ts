// The other features, each alone.
import { cors } from "./routing.ts";
import type { Scenarios } from "./scenario.ts";

const cpu = { must: 0.7 };

export const FEATURE_SCENARIOS: Scenarios = {
  cors: { title: "CORS", features: cors, cpu },
};
