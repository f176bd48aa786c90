// The time window of the live figures, in the URL parameter `window`.
import { choice, numberIn } from "./choice.ts";

const WINDOWS = {
  60: "Last minute",
  300: "Last 5 minutes",
  900: "Last 15 minutes",
  3600: "Last hour",
};

/** In seconds. */
export const windowOf = (params: URLSearchParams): number =>
  numberIn(WINDOWS, params.get("window"));

export const windowChoice = () => choice("window", "Time window", WINDOWS);
