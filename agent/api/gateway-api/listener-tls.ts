// Schemas of the TLS settings of a Gateway API Gateway: towards clients (per listener or port) and
// towards backends.
// https://gateway-api.sigs.k8s.io/reference/spec/#gatewaytlsconfig
import * as z from "zod";
import { checkSuites } from "#agent/api/networking/gateway-tls.ts";
import { CIPHER_SUITES, TERMINATE_MODE, TERMINATE_MODES } from "#agent/api/schema/policy-values.ts";
import { resourceName } from "#agent/api/schema/route-refs.ts";
import { across, fields, list, nonEmptyList, port } from "#agent/api/schema/schema-parts.ts";

const group = z.literal("").optional().describe("Empty, for the Kubernetes core group.");
const namespace = resourceName
  .optional()
  .describe(
    "Default: the Gateway's namespace. Another namespace must permit the reference with a ReferenceGrant.",
  );

const secretRef = {
  group,
  kind: z.literal("Secret").optional().describe("Must be `Secret`."),
  name: resourceName
    .meta({ refersTo: "secret" })
    .describe("Name of the certificate, like `credentialName` in Istio's Gateway."),
  namespace,
};

/** Kubernetes stores `ca.crt` in a ConfigMap. Here it is part of a credential. */
export const caCertificateRef = {
  group,
  kind: z.enum(["ConfigMap", "Secret"]).describe("Both refer to a credential."),
  name: resourceName
    .meta({ refersTo: "caSecret" })
    .describe(
      "Credential that holds the CA certificates as `ca.crt`: `meshctl resource secret create NAME --ca FILE`.",
    ),
};
const caCertificateRefs = nonEmptyList(
  fields({ ...caCertificateRef, namespace }, { named: "AuthoritiesRef" }),
)
  .max(8)
  .describe("CAs that are trusted to issue client certificates.");

const validation = fields(
  {
    caCertificateRefs,
    mode: z
      .enum(["AllowValidOnly", "AllowInsecureFallback"])
      .optional()
      .describe(
        "AllowValidOnly (default): clients must present a certificate from these CAs. AllowInsecureFallback: clients with any other certificate, or none, are also accepted, so the app must check `x-forwarded-client-cert` itself.",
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
        "Same as `mode` in Istio's Gateway. If no CA is configured elsewhere, `ca.crt` of the first certificate's credential is used. Default SIMPLE.",
      ),
    [CIPHER_SUITES]: z
      .string()
      .check(across((text, report) => checkSuites([text], report)))
      .optional()
      .describe("Same as `cipherSuites` in Istio's Gateway, separated by commas or colons."),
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
      "Terminate (default): the agent terminates the client's TLS. Passthrough: the agent forwards it without decrypting.",
    ),
  certificateRefs: list(fields(secretRef))
    .optional()
    .describe("Server certificates, for example one RSA and one ECDSA."),
  frontendValidation: fields({ caCertificateRefs })
    .optional()
    .describe(
      "Requires a client certificate. Comes from older Gateway API versions, and takes precedence over the Gateway's `tls.frontend`.",
    ),
  options: options.optional().describe("Istio's extensions for mode Terminate."),
});

const frontend = fields({
  validation: validation
    .optional()
    .describe("Requests a certificate from clients. Default: none is requested."),
});
/** Older Gateway API versions have this as a separate field. */
export const backendTls = fields({
  clientCertificateRef: fields(secretRef)
    .optional()
    .describe(
      "Client certificate to present to backends that a BackendTLSPolicy configures for TLS. Default: none.",
    ),
});

export const gatewayTls = fields({
  backend: backendTls.optional().describe("TLS settings towards backends."),
  frontend: fields({
    default: frontend.describe("Applies to every port."),
    perPort: list(
      fields({
        port: port.describe("Port number."),
        tls: frontend.describe("Replaces the default for this port, even if empty."),
      }),
    )
      .check(
        across((all, report) => {
          all.forEach((one, i) => {
            if (all.findIndex((other) => other.port === one.port) < i)
              report("is listed twice", i, "port");
          });
        }),
      )
      .optional()
      .describe("Overrides for individual ports."),
  })
    .optional()
    .describe("TLS settings towards clients of the HTTPS listeners."),
});
