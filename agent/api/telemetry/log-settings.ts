// Reads the paths, addresses and formats of access logs. Agents load it without the schemas.
import { LOG_DIR } from "#agent/api/session/admin.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import {
  compileFormat,
  ISTIO_TEXT_FORMAT,
  type LogFormat,
  type LogLabels,
} from "./access-format.ts";

export const STDOUT_PATH = "/dev/stdout";

/** Leaves half of the maximum line length for values. */
const FORMAT_BYTES_MAX = 2_048;
const LABELS_DEPTH_MAX = 4;

/**
 * Returns the file's name in the agent's log directory, or undefined if the path points elsewhere.
 * The name of a rotated file is never valid.
 */
export const logFileName = (path: string): string | undefined =>
  /^[A-Za-z0-9][\w.-]{0,99}\.log$/.exec(
    path.startsWith(`${LOG_DIR}/`) ? path.slice(LOG_DIR.length + 1) : path,
  )?.[0];

const areLabels = (value: unknown, depth = 1): value is LogLabels =>
  typeof value === "object" &&
  value !== null &&
  !Array.isArray(value) &&
  depth <= LABELS_DEPTH_MAX &&
  Object.values(value).every((one) => typeof one !== "object" || areLabels(one, depth + 1));

const LABELS_REASON = `must be a JSON object of formats, without lists or null, and at most ${LABELS_DEPTH_MAX} levels deep`;

/** An error is phrased to follow the field's name. */
export function checkedFormat(
  text: string | undefined,
  labels?: unknown,
): Result<LogFormat, string> {
  if (labels !== undefined && !areLabels(labels)) return err(LABELS_REASON);
  const format = { text, labels };
  const bytes = new TextEncoder().encode(JSON.stringify(text ?? labels ?? "")).length;
  if (bytes > FORMAT_BYTES_MAX) return err(`must be at most ${FORMAT_BYTES_MAX} bytes long`);
  const compiled = compileFormat(format, "");
  return compiled.ok ? ok(format) : compiled;
}

/** The format of `accessLogFile` and of the provider `envoy`. */
export function meshFormat(spec: {
  readonly accessLogFormat?: string | undefined;
  readonly accessLogEncoding?: string | undefined;
}): Result<LogFormat, string> {
  if (spec.accessLogEncoding !== "JSON")
    return checkedFormat(spec.accessLogFormat || ISTIO_TEXT_FORMAT);
  try {
    return checkedFormat(undefined, JSON.parse(spec.accessLogFormat || "{}"));
  } catch {
    return err(`${LABELS_REASON}, because accessLogEncoding is JSON`);
  }
}

const SYSLOG_ADDRESS =
  /^(?:\/dev\/log|(?:udp|tcp):\/\/(?:[A-Za-z0-9.-]{1,253}|\[[0-9A-Fa-f:.]+\])(?::[1-9][0-9]{0,4})?)$/;
export const isSyslogAddress = (text: string): boolean =>
  SYSLOG_ADDRESS.test(text) && (text.startsWith("/") || URL.canParse(text));
