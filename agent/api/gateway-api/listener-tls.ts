// How Gateways of the Gateway API speak TLS: with their clients, by listener or port, and with backends.
// https://gateway-api.sigs.k8s.io/reference/spec/#gatewaytlsconfig
import * as z from "zod";
import { cipherSuite } from "../networking/gateway-tls.ts";
import {
  CIPHER_SUITES,
  suitesIn,
  TERMINATE_MODE,
  TERMINATE_MODES,
} from "../schema/policy-values.ts";
import { resourceName } from "../schema/route-refs.ts";
import { across, fields, list, nonEmptyList, port } from "../schema/schema-parts.ts";

const group = z.literal("").optional().describe("Kubernetes' own.");
const namespace = resourceName
  .optional()
  .describe("Default: the Gateway's own. Another one must allow it by a ReferenceGrant.");

const secretRef = {
  group,
  kind: z.literal("Secret").optional().describe("The only one."),
  name: resourceName.describe(
    "The certificate, by its name, as `credentialName` of Istio's Gateway.",
  ),
  namespace,
};

/** What a ConfigMap of Kubernetes holds as `ca.crt` is part of a credential here. */
export const caCertificateRef = {
  group,
  kind: z.enum(["ConfigMap", "Secret"]).describe("Both mean a credential here."),
  name: resourceName.describe(
    "The credential that has them as `ca.crt`: `meshctl secret create NAME --ca FILE`.",
  ),
};
const caCertificateRefs = nonEmptyList(
  fields({ ...caCertificateRef, namespace }, { named: "AuthoritiesRef" }),
)
  .max(8)
  .describe("Authorities whose clients are believed.");

const validation = fields(
  {
    caCertificateRefs,
    mode: z
      .enum(["AllowValidOnly", "AllowInsecureFallback"])
      .optional()
      .describe(
        "AllowValidOnly, the default: clients must show a certificate of these authorities. AllowInsecureFallback: clients without one, or with any other, get in as well, so the app must check `x-forwarded-client-cert` itself.",
      ),
  },
  { named: "ClientValidation" },
);
export type ClientValidationSpec = Pick<z.infer<typeof validation>, "caCertificateRefs" | "mode">;

const options = fields(
  {
    [TERMINATE_MODE]: z
      .enum(TERMINATE_MODES)
      .optional()
      .describe(
        "As `mode` of Istio's Gateway, with `ca.crt` of the first certificate's credential where nothing else names authorities. Default SIMPLE.",
      ),
    [CIPHER_SUITES]: z
      .string()
      .check(
        across((text, report) => {
          const odd = suitesIn(text).find((name) => !cipherSuite.safeParse(name).success);
          if (odd !== undefined) report(`has ${odd || "an empty name"}, which is no cipher suite`);
        }),
      )
      .optional()
      .describe("As `cipherSuites` of Istio's Gateway, with commas between them."),
  },
  {
    notYet: {
      "gateway.istio.io/listener-protocol":
        "Istio's Gateway has mode AUTO_PASSTHROUGH for agents of other networks",
    },
  },
);

export const listenerTls = fields({
  mode: z
    .enum(["Terminate", "Passthrough"])
    .optional()
    .describe(
      "Terminate, the default: the agent ends the client's TLS. Passthrough: it goes on unread.",
    ),
  certificateRefs: list(fields(secretRef))
    .optional()
    .describe("Certificates, such as one of RSA and one of ECDSA."),
  frontendValidation: fields({ caCertificateRefs })
    .optional()
    .describe(
      "Clients must show a certificate. Of older versions of the Gateway API; holds before `tls.frontend` of the Gateway.",
    ),
  options: options.optional().describe("What Istio adds, for mode Terminate."),
});

const frontend = fields({
  validation: validation.optional().describe("Clients are asked for a certificate. Default: not."),
});
/** Its own field in older versions. */
export const backendTls = fields({
  clientCertificateRef: fields(secretRef)
    .optional()
    .describe(
      "The certificate that backends are shown which a BackendTLSPolicy has called by TLS. Default: none.",
    ),
});

export const gatewayTls = fields({
  backend: backendTls.optional().describe("For backends."),
  frontend: fields({
    default: frontend.describe("Holds at every port."),
    perPort: list(
      fields({
        port: port.describe("The port."),
        tls: frontend.describe("Holds there in place of the default, also if it is empty."),
      }),
    )
      .check(
        across((all, report) => {
          all.forEach((one, i) => {
            if (all.findIndex((other) => other.port === one.port) < i)
              report("is there twice", i, "port");
          });
        }),
      )
      .optional()
      .describe("What holds at single ports."),
  })
    .optional()
    .describe("For clients of its listeners of protocol HTTPS."),
});
export type GatewayFrontendSpec = NonNullable<z.infer<typeof gatewayTls>["frontend"]>;
