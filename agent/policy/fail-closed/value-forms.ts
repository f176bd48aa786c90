// Validators for the forms of field values that this build supports. A value of another form is
// treated like an unknown field.

import { isMapping, type Mapping } from "#agent/api/schema/document.ts";
import { parseDuration, parsePeriod } from "#agent/api/schema/duration.ts";
import {
  CIPHER_SUITES,
  hasBraces,
  isAccountText,
  isPathTemplate,
  isPortText,
  TERMINATE_MODE,
  TERMINATE_MODES,
} from "#agent/api/schema/policy-values.ts";
import { isSizeLimit } from "#agent/api/schema/quantity.ts";
import { isBlock } from "#agent/policy/match/address-block.ts";

export type Form = (value: unknown) => boolean;

const isNumber = (value: unknown, min: number, max = 2 ** 32): boolean =>
  Number.isInteger(value) && Number(value) >= min && Number(value) <= max;

/** No schema accepts an empty list, which could mean either nothing or everything. */
const listOf =
  (isItem: (text: string) => boolean): Form =>
  (value) =>
    Array.isArray(value) &&
    value.length > 0 &&
    value.every((item) => typeof item === "string" && item !== "" && isItem(item));

const STRING_MATCHES = ["exact", "prefix", "regex"];
/** With `kindsMin` 0, `{}` is accepted as a presence match. */
const stringMatch =
  (kindsMin: 0 | 1): Form =>
  (value) => {
    if (!isMapping(value)) return false;
    const given = Object.keys(value).filter((name) => value[name] !== undefined);
    return (
      given.length >= kindsMin &&
      given.length <= 1 &&
      given.every((name) => STRING_MATCHES.includes(name) && typeof value[name] === "string")
    );
  };
const isPresenceOrMatch = stringMatch(0);

const areMatches = (value: unknown): value is Mapping =>
  isMapping(value) && Object.values(value).every(isPresenceOrMatch);

const isDestination = (value: unknown): boolean =>
  isMapping(value) &&
  isMapping(value["destination"]) &&
  typeof value["destination"]["host"] === "string";

const EXT_AUTHZ_FIELDS = [
  "service",
  "port",
  "timeout",
  "failOpen",
  "statusOnError",
  "includeRequestBodyInCheck",
];
const HTTP_EXT_AUTHZ_FIELDS = [
  ...EXT_AUTHZ_FIELDS,
  "pathPrefix",
  "includeRequestHeadersInCheck",
  "includeAdditionalHeadersInCheck",
  "headersToUpstreamOnAllow",
  "headersToDownstreamOnAllow",
  "headersToDownstreamOnDeny",
];
/**
 * Accepts a mapping with only these fields. For example, an ext_authz provider that is called with
 * some settings ignored may decide differently.
 */
const onlyWith =
  (names: readonly string[]): Form =>
  (value) =>
    isMapping(value) && Object.keys(value).every((name) => names.includes(name));

const GATEWAY_SERVER = ["port", "hosts", "bind", "name", "tls", "defaultEndpoint"];
const GATEWAY_TLS = [
  "httpsRedirect",
  "mode",
  "credentialName",
  "credentialNames",
  "serverCertificate",
  "privateKey",
  "tlsCertificates",
  "caCertificates",
  "caCertCredentialName",
  "caCertCredentialNames",
  "caCrl",
  "subjectAltNames",
  "verifyCertificateHash",
  "verifyCertificateSpki",
  "insecureSkipVerify",
  "minProtocolVersion",
  "maxProtocolVersion",
  "cipherSuites",
  "alpnProtocols",
];
const GATEWAY_TLS_MODES = [
  undefined,
  "PASSTHROUGH",
  "SIMPLE",
  "MUTUAL",
  "OPTIONAL_MUTUAL",
  "ISTIO_MUTUAL",
  "AUTO_PASSTHROUGH",
];
const isGatewayTls = (value: unknown): boolean =>
  isMapping(value) &&
  onlyWith(GATEWAY_TLS)(value) &&
  GATEWAY_TLS_MODES.includes(value["mode"] as string | undefined);
/** An unknown setting might restrict clients, so none is accepted. */
const isGatewayServer = (value: unknown): boolean =>
  isMapping(value) &&
  onlyWith(GATEWAY_SERVER)(value) &&
  (value["tls"] === undefined || isGatewayTls(value["tls"]));

const everyWith =
  (names: readonly string[], isItem: (item: Mapping) => boolean = () => true): Form =>
  (value) =>
    Array.isArray(value) &&
    value.every((item) => onlyWith(names)(item) && isMapping(item) && isItem(item));
const orNone =
  (form: Form): Form =>
  (value) =>
    value === undefined || form(value);

const isValidation: Form = (value) =>
  isMapping(value) &&
  onlyWith(["caCertificateRefs", "mode"])(value) &&
  [undefined, "AllowValidOnly", "AllowInsecureFallback"].includes(value["mode"] as undefined);
const isFrontendTls: Form = (value) =>
  isMapping(value) && onlyWith(["validation"])(value) && orNone(isValidation)(value["validation"]);
const isBackendTls = onlyWith(["clientCertificateRef"]);
const isFrontend = ({ frontend = {}, backend }: Mapping): boolean =>
  orNone(isBackendTls)(backend) &&
  isMapping(frontend) &&
  onlyWith(["default", "perPort"])(frontend) &&
  orNone(isFrontendTls)(frontend["default"]) &&
  orNone(everyWith(["port", "tls"], ({ tls }) => isFrontendTls(tls)))(frontend["perPort"]);

const areTlsOptions: Form = (value) =>
  isMapping(value) &&
  onlyWith([TERMINATE_MODE, CIPHER_SUITES])(value) &&
  [undefined, ...TERMINATE_MODES].includes(value[TERMINATE_MODE] as undefined);

const isListenerTls: Form = (value) =>
  isMapping(value) &&
  onlyWith(["mode", "certificateRefs", "frontendValidation", "options"])(value) &&
  orNone(isValidation)(value["frontendValidation"]) &&
  orNone(areTlsOptions)(value["options"]);

const isListener = ({ protocol, tls, allowedRoutes }: Mapping): boolean =>
  ["HTTP", "HTTPS", "TLS", "TCP", "UDP"].includes(String(protocol)) &&
  orNone(isListenerTls)(tls) &&
  orNone(onlyWith(["namespaces", "kinds"]))(allowedRoutes);

const FILTERS = [
  "type",
  "requestHeaderModifier",
  "responseHeaderModifier",
  "requestRedirect",
  "urlRewrite",
  "requestMirror",
  "cors",
  "externalAuth",
];
const isRouteRule = ({ matches, filters }: Mapping): boolean =>
  orNone(everyWith(["path", "method", "headers", "queryParams"]))(matches) &&
  orNone(everyWith(FILTERS))(filters);

export const FORMS = {
  boolean: (value: unknown) => typeof value === "boolean",
  true: (value: unknown) => value === true,
  string: (value: unknown) => typeof value === "string",
  text: (value: unknown) => typeof value === "string" && value !== "",
  integer: Number.isInteger,
  count: (value: unknown) => isNumber(value, 1),
  id: (value: unknown) => isNumber(value, 0),
  port: (value: unknown) => isNumber(value, 1, 65_535),
  time: (value: unknown) => {
    const parsed = typeof value === "string" ? parseDuration(value) : undefined;
    return parsed?.ok === true && parsed.value >= 1;
  },
  period: (value: unknown) => typeof value === "string" && parsePeriod(value).ok,
  sizeLimit: isSizeLimit,
  mapping: isMapping,
  list: Array.isArray,
  texts: listOf(() => true),
  block: (value: unknown) => typeof value === "string" && isBlock(value),
  blocks: listOf(isBlock),
  accounts: listOf(isAccountText),
  ports: listOf(isPortText),
  paths: listOf((text) => !hasBraces(text) || isPathTemplate(text)),
  /** Exact values only. A pattern would be a different form. */
  labels: (value: unknown) =>
    isMapping(value) &&
    Object.values(value).every((text) => typeof text === "string" && /^[-\w.]*$/.test(text)),
  match: stringMatch(1),
  authority: onlyWith(EXT_AUTHZ_FIELDS),
  httpAuthority: onlyWith(HTTP_EXT_AUTHZ_FIELDS),
  rateLimitService: onlyWith(["service", "port", "timeout", "failOpen"]),
  gatewayServers: (value: unknown) => Array.isArray(value) && value.every(isGatewayServer),
  listeners: everyWith(
    ["name", "hostname", "port", "protocol", "tls", "allowedRoutes"],
    isListener,
  ),
  infrastructure: onlyWith(["labels", "annotations"]),
  addresses: everyWith(["type", "value"], ({ type }) => type === "Hostname"),
  allowedListeners: onlyWith(["namespaces"]),
  gatewayRef: onlyWith(["group", "kind", "name", "namespace"]),
  targets: everyWith(["group", "kind", "name", "sectionName"], ({ kind }) =>
    ["Service", "ServiceEntry"].includes(String(kind)),
  ),
  backendValidation: onlyWith([
    "hostname",
    "caCertificateRefs",
    "wellKnownCACertificates",
    "subjectAltNames",
  ]),
  backendTls: isBackendTls,
  gatewayTls: (value: unknown) =>
    isMapping(value) && onlyWith(["frontend", "backend"])(value) && isFrontend(value),
  routeRules: everyWith(
    ["name", "matches", "filters", "backendRefs", "timeouts", "retry"],
    isRouteRule,
  ),
  matches: areMatches,
  destinations: (value: unknown) => Array.isArray(value) && value.every(isDestination),
} as const satisfies Readonly<Record<string, Form>>;

export type FormName = keyof typeof FORMS;
/** The form of a field's value, or its allowed values, which are announced individually. */
export type FieldForm = FormName | readonly string[];

/** Returns the form of a condition's values, which depends on its key. */
export function conditionForm(key: unknown): Form {
  if (key === "destination.port") return FORMS.ports;
  if (key === "source.serviceAccount") return FORMS.accounts;
  return typeof key === "string" && key.endsWith(".ip") ? FORMS.blocks : FORMS.texts;
}
