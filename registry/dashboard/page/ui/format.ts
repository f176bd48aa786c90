// Formats figures for display, with the same wording as meshctl.
import { latencyText } from "#agent/api/operator/latency-text.ts";
import type { EdgeView, Figures, Health, NodeView } from "#agent/api/session/edges.ts";

export const decimal = (value: number): string => {
  if (value > 0 && value < 0.05) return "<0.1";
  return value >= 99.95 || value === 0 ? String(Math.round(value)) : value.toFixed(1);
};

export function bytesText(bytes: number): string {
  if (bytes < 1_000) return `${Math.round(bytes)} B`;
  if (bytes < 1_000_000) return `${(bytes / 1_000).toFixed(1)} kB`;
  return `${(bytes / 1_000_000).toFixed(1)} MB`;
}

/** Requests, TCP responses and new connections per second. */
export const callRate = ({
  requestsPerSecond,
  connectionsPerSecond,
  connections,
}: Figures): number =>
  requestsPerSecond + connectionsPerSecond + (connections?.responsesPerSecond ?? 0);

/** Requests or TCP responses per second. Without either, bytes or else connections per second. */
export function rateText({
  requestsPerSecond,
  connections,
  connectionsPerSecond,
  sentBytesPerSecond,
  receivedBytesPerSecond,
}: Figures): string {
  const perSecond = requestsPerSecond || connections?.responsesPerSecond;
  if (perSecond) return `${decimal(perSecond)}/s`;
  const bytes = sentBytesPerSecond + receivedBytesPerSecond;
  if (bytes > 0) return `${bytesText(bytes)}/s`;
  return connectionsPerSecond > 0 ? `${decimal(connectionsPerSecond)} conn/s` : "0/s";
}

/** Never rounds up to 100 %, so that a single failure is visible. */
export function successText({ successRatio }: Pick<Figures, "successRatio">): string {
  if (successRatio === undefined) return "–";
  if (successRatio === 1) return "100 %";
  const percent = Math.min(99.99, Math.floor(successRatio * 10_000 + 0.01) / 100);
  return `${percent >= 99 ? percent.toFixed(2) : percent.toFixed(1)} %`;
}

/** The share of denied requests, which count as neither success nor failure. */
export function refusedText({ refusedRatio = 0 }: Figures): string {
  if (refusedRatio === 0) return "–";
  const percent = Math.round(refusedRatio * 1_000) / 10;
  return percent === 0 ? "<0.1 %" : `${percent} %`;
}

/** The success ratio and the denied ratio. Either may be absent. */
export const outcomeText = (figures: Figures): string =>
  [
    ...(figures.successRatio === undefined ? [] : [successText(figures)]),
    ...(figures.refusedRatio ? [`${refusedText(figures)} refused`] : []),
    ...(figures.failedHandshakes ? [counted(figures.failedHandshakes, "failed handshake")] : []),
  ].join(", ") || "–";

/** True if there was no request, and no connection started or failed. */
export const isQuiet = ({ successRatio, refusedRatio }: Figures): boolean =>
  successRatio === undefined && !refusedRatio;

export const msText = (ms: number | undefined): string =>
  ms === undefined ? "–" : latencyText(ms);

export const HEALTH_LABELS: Readonly<Record<Health, string>> = {
  ok: "healthy",
  degraded: "degraded",
  failing: "failing",
  idle: "idle",
};

export const edgeLabel = ({ health, slow }: EdgeView): string =>
  slow !== undefined && health === "degraded" ? "slow" : HEALTH_LABELS[health];

/** Sort order of health states, worst first. */
export const HEALTH_ORDER = { failing: 0, degraded: 1, ok: 2, idle: 3 } as const;

export const counted = (count: number, noun: string): string =>
  `${count} ${noun}${count === 1 ? "" : "s"}`;

export const MTLS_LABELS: Readonly<Record<EdgeView["mtls"], string>> = {
  all: "mutual TLS",
  some: "partly plaintext",
  none: "plaintext",
  unknown: "encryption unknown",
};

/** The one format of times. It is UTC, as in `meshctl` and in the logs. */
export const timeText = (atMs: number): string =>
  `${new Date(atMs).toISOString().slice(0, 19).replace("T", " ")} UTC`;

export function agoText(atMs: number, nowMs: number): string {
  const seconds = Math.max(0, Math.round((nowMs - atMs) / 1000));
  if (seconds < 60) return `${seconds} s ago`;
  if (seconds < 3_600) return `${Math.round(seconds / 60)} min ago`;
  if (seconds < 172_800) return `${Math.round(seconds / 3_600)} h ago`;
  return `${Math.round(seconds / 86_400)} days ago`;
}

export const shortened = (text: string, charsMax: number): string =>
  text.length <= charsMax ? text : `${text.slice(0, charsMax - 1)}…`;

/** Shortens in the middle, because one team's names often differ only at the end. */
export const shortenedName = (name: string, charsMax: number): string =>
  name.length <= charsMax ? name : `${name.slice(0, charsMax - 7)}…${name.slice(-6)}`;

export const nameOf = ({ kind, name }: NodeView): string =>
  kind === "host" ? `host ${name}` : name;

/** Traffic without evidence of success or failure is `idle` too, such as one-way UDP. */
export const hasTraffic = ({ health, figures }: Pick<EdgeView, "health" | "figures">): boolean =>
  health !== "idle" || figures.requestsPerSecond + figures.receivedBytesPerSecond > 0;
