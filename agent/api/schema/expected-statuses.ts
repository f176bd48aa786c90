// The annotation with which a service declares that some HTTP statuses are its normal replies.

export const EXPECTED_STATUSES = "ironmesh.dev/expected-statuses";
export const DECLARING_KINDS: readonly string[] = ["Workload", "TaskWorkload", "ServiceEntry"];
/** As in nginx, it stands for a request that the client ended before the response. */
export const CLIENT_CLOSED = 499;

/** Undefined unless the text is a list such as "404, 503". */
export function parseStatuses(text: string): number[] | undefined {
  const words = text.split(",").map((word) => word.trim());
  return words.every((word) => /^[45]\d\d$/.test(word)) ? words.map(Number) : undefined;
}
