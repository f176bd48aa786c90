// The incompatible changes since the previous release, each with its reason. A failure of
// formats.test.ts names the paths. docs/development/formats.md has examples. A release empties the list.
import type { Review } from "./record/incompatibilities.ts";

export const REVIEWS: readonly Review[] = [];
