// The MeshConfig annotation with the URL template that links the dashboard to a trace. It is not a
// spec field because only the server reads it. Older agents would also treat an unknown MeshConfig
// field as a security setting and fail closed (docs/design/telemetry.md).
export const TRACE_URL = "ironmesh.dev/trace-url";

const PLACEHOLDER = "{traceId}";
const TEMPLATE = /^https?:\/\/[^/?#@\\{}\s]+\/[!-~]*$/;
const TEMPLATE_CHARS_MAX = 2_048;
const TRACE_ID = /^(?!0{32})[0-9a-f]{32}$/;

/**
 * Returns why the text is not a valid template, as the end of a sentence, or undefined if it is
 * valid.
 */
export function traceUrlProblem(template: string): string | undefined {
  const isUrl = template.length <= TEMPLATE_CHARS_MAX && TEMPLATE.test(template);
  if (isUrl && template.includes(PLACEHOLDER) && URL.canParse(template)) return undefined;
  return `must be an http or https URL in ASCII, without a password or spaces, with ${PLACEHOLDER} after the host: https://jaeger.example/trace/${PLACEHOLDER}`;
}

/**
 * Returns undefined if the template or the id is absent or invalid.
 */
export function traceUrlOf(template = "", traceId = ""): string | undefined {
  const isValid = TRACE_ID.test(traceId) && traceUrlProblem(template) === undefined;
  return isValid ? template.replaceAll(PLACEHOLDER, traceId) : undefined;
}
