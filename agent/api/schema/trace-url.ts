// The link from the page to a trace: an annotation of the MeshConfig. It is no field of the spec, because only the server reads it,
// and older agents take an unknown field of a MeshConfig for a guard (record 93).
export const TRACE_URL = "ironmesh.dev/trace-url";

const PLACEHOLDER = "{traceId}";
const TEMPLATE = /^https?:\/\/[^/?#@\\{}\s]+\/[!-~]*$/;
const TEMPLATE_CHARS_MAX = 2_048;
const TRACE_ID = /^(?!0{32})[0-9a-f]{32}$/;

/** Why the text is no template, as the end of a sentence. Undefined: it is one. */
export function traceUrlProblem(template: string): string | undefined {
  const isUrl = template.length <= TEMPLATE_CHARS_MAX && TEMPLATE.test(template);
  if (isUrl && template.includes(PLACEHOLDER) && URL.canParse(template)) return undefined;
  return `must be an http or https URL in ASCII, without a password or blanks, with ${PLACEHOLDER} after the host: https://jaeger.example/trace/${PLACEHOLDER}`;
}

/** Undefined: the template or the id is absent or invalid. An older server may have stored the template unchecked. */
export function traceUrlOf(template = "", traceId = ""): string | undefined {
  const isValid = TRACE_ID.test(traceId) && traceUrlProblem(template) === undefined;
  return isValid ? template.replaceAll(PLACEHOLDER, traceId) : undefined;
}
