// The ten hosts of the benchmark, and the constants that it shares with their app.

export interface App {
  /** Its Workload. Its hosts are NAME-0, NAME-1 and so on. */
  readonly name: string;
  /** Also the name of its service, if it has a version. */
  readonly account: string;
  readonly version?: string;
  readonly hosts: number;
  readonly calls: readonly string[];
}

/** It is ready, but fails every request. No route leads to it at the start. */
export const BROKEN_APP = "reviews-v3";

export const APPS: readonly App[] = [
  { name: "shop", account: "shop", hosts: 3, calls: ["reviews"] },
  { name: "batch", account: "batch", hosts: 1, calls: ["ratings"] },
  { name: "reviews-v1", account: "reviews", version: "v1", hosts: 2, calls: ["ratings"] },
  { name: "reviews-v2", account: "reviews", version: "v2", hosts: 1, calls: [] },
  { name: BROKEN_APP, account: "reviews", version: "v3", hosts: 1, calls: [] },
  { name: "ratings-v1", account: "ratings", version: "v1", hosts: 2, calls: [] },
];

/** Each line is `START_MS HOST SERVICE OUTCOME`. */
export const HARM_LOG = "harm.log";
/** A successful request counts as harmed from this duration on. */
export const SLOW_MS = 700;
