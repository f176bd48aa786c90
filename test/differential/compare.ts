// Finds the differences between the outcomes of one call.
import { type AppRequest, type Call, type Message, type Outcome, valuesOf } from "./call.ts";

export interface Comparison {
  readonly direction: "outbound" | "inbound" | "gateway";
  readonly yaml: string;
  readonly call: Call;
  readonly ours: Outcome;
  readonly envoy: Outcome;
}

export interface Difference {
  /**
   * `outcome` (the status, and the endpoint of each attempt), `request line`, `request body`,
   * `request header NAME`, `response body`, `response header NAME`, `interim statuses` or `interim
   * header NAME`.
   */
  readonly subject: string;
  /** An absent header is `-`. */
  readonly ours: string;
  readonly envoy: string;
}

/** Framing belongs to each hop. Bodies are compared instead. */
const FRAMING = new Set(["connection", "content-length", "transfer-encoding"]);

/** If the outcomes differ, that is the only difference, because all others follow from it. */
export function differencesOf({ ours, envoy }: Comparison): Difference[] {
  const [own, theirs] = [sorted(ours.requests), sorted(envoy.requests)];
  const outcome = ({ response }: Outcome, requests: readonly AppRequest[]): string => {
    const endpoints = requests.map(({ destination, version }, i) =>
      theirs[i]?.version === undefined ? destination : `${destination} ${version}`,
    );
    return `${response.start} after [${endpoints.join(", ")}]`;
  };
  const outcomes = differing("outcome", outcome(ours, own), outcome(envoy, theirs));
  if (outcomes.length > 0) return outcomes;
  const statuses = ({ interim }: Outcome): string => interim.map(({ start }) => start).join();
  return [
    ...own.flatMap((request, i) => [
      ...differing("request line", request.start, theirs[i]?.start ?? ""),
      ...messageDifferences("request", request, theirs[i]),
    ]),
    ...differing("interim statuses", statuses(ours), statuses(envoy)),
    ...ours.interim.flatMap((message, i) =>
      messageDifferences("interim", message, envoy.interim[i]),
    ),
    ...messageDifferences("response", ours.response, envoy.response),
  ];
}

/** A mirror's request may arrive before or after the others. The sort is stable. */
const sorted = (requests: readonly AppRequest[]): AppRequest[] =>
  requests.toSorted(
    (a, b) =>
      a.destination.localeCompare(b.destination) ||
      (isMirrored(requests) ? (a.version ?? "").localeCompare(b.version ?? "") : 0),
  );
const isMirrored = (requests: readonly AppRequest[]): boolean =>
  new Set(requests.map(({ destination }) => destination)).size > 1;

const differing = (subject: string, ours: string, envoy: string): Difference[] =>
  ours === envoy ? [] : [{ subject, ours, envoy }];

function messageDifferences(kind: string, ours: Message, envoy: Message | undefined): Difference[] {
  if (envoy === undefined) return [];
  const names = new Set([...ours.fields, ...envoy.fields].map(([name]) => name.toLowerCase()));
  return [
    ...[...names.difference(FRAMING)].flatMap((name) =>
      differing(`${kind} header ${name}`, headerText(ours, name), headerText(envoy, name)),
    ),
    ...differing(`${kind} body`, ours.body, envoy.body),
  ];
}

/** Repeated lines mean the same as one line with a list (RFC 9110 5.3). Set-Cookie lines are a set. */
export function headerText(message: Message, name: string): string {
  const values = valuesOf(message, name).map(withoutRandomParts);
  if (values.length === 0) return "-";
  if (name === "set-cookie") return [...new Set(values)].sort().join("\n");
  return values.join(name === "cookie" ? "; " : ",");
}

/** Replaces request ids, generated cookie values, dates and loopback ports. */
const withoutRandomParts = (text: string): string =>
  text
    .replace(/[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}/g, "UUID")
    .replace(/\b[0-9a-f]{13,16}\b/g, "RANDOM")
    .replace(/^\w{3}, .{20} GMT$/, "DATE")
    .replace(/127\.0\.0\.1:\d+/g, "LOOPBACK");
