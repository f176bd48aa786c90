// Verifies a machine's OIDC token with the verifier of pipelines' logins. Its audience must be the
// binding. The methods differ only in the claims that name the machine.

import { decodeJwt, type JWTPayload } from "jose";
import { GOOGLE_ISSUER, type MachineSelector } from "#agent/api/operator/join-rules.ts";
import { isMapping } from "#agent/api/schema/document.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { type PipelineTokens, valuesOf } from "#registry/auth/pipeline-tokens.ts";
import {
  type Attested,
  attested,
  awsId,
  type EvidenceFailure,
  type Expectation,
  hashedId,
  invalid,
} from "./attested.ts";

const AWS_CLAIMS = "https://sts.amazonaws.com/";
const INSTANCE_ARN = /^arn:aws[a-z-]*:ec2:([a-z0-9-]+):(\d{12}):instance\/(i-[0-9a-f]{8,17})$/;
const ROLE_ARN = /^arn:aws[a-z-]*:iam::(\d{12}):role\/(?:.*\/)?([\w+=,.@-]+)$/;

export const keySourceOf = ({ issuer = GOOGLE_ISSUER, ca }: MachineSelector, audience: string) => ({
  issuer,
  audience,
  caPem: ca,
});

/** Throws if the token is no JWT. */
export async function verifyIdToken(
  token: string,
  selector: MachineSelector,
  { binding }: Expectation,
  tokens: PipelineTokens,
): Promise<Result<Attested, EvidenceFailure>> {
  const source = keySourceOf(selector, binding);
  // Spares the other rules' issuers a fetch of their keys.
  if (decodeJwt(token).iss !== source.issuer) return invalid("no rule has the token's issuer");
  const verified = await tokens.claims(token, source);
  if (!verified.ok) {
    const { code, message } = verified.error;
    return code === "provider_failed" ? err({ code, message }) : invalid(message);
  }
  const claims = verified.value;
  if (selector.method === "gcp") return googleInstance(claims);
  if (selector.method === "aws-web-identity") return awsInstance(claims);
  const { machineClaim = "sub", accountClaim = "sub" } = selector;
  const [id, ...others] = valuesOf(claims, machineClaim);
  if (!id || others.length > 0)
    return invalid(`the token needs one value of ${machineClaim}, which identifies the machine`);
  return ok({
    machine: hashedId("oidc", JSON.stringify([source.issuer, id])),
    shown: ["iss", "sub", accountClaim, machineClaim, "jti"],
    valuesOf: (name) => valuesOf(claims, name),
  });
}

/** A service account's token has these claims only if an instance's metadata server requested it. */
function googleInstance(claims: JWTPayload): Result<Attested, EvidenceFailure> {
  const field = (name: string) => valuesOf(claims, `google.compute_engine.${name}`);
  const [project, instance] = [field("project_id"), field("instance_id")];
  if (!/^[a-z0-9.:-]{1,100} \d{1,20}$/.test(`${project} ${instance}`))
    return invalid("the token is not that of a Compute Engine instance");
  const more = { zone: field("zone"), name: field("instance_name") };
  const email = valuesOf(claims, "email");
  return ok(attested(`gcp:${project}:${instance}`, { project, instance, ...more, email }));
}

function awsInstance(claims: JWTPayload): Result<Attested, EvidenceFailure> {
  const session = isMapping(claims[AWS_CLAIMS]) ? claims[AWS_CLAIMS] : {};
  const [arn = ""] = valuesOf(session, "ec2_source_instance_arn");
  const [, region = "", account, instance = ""] = INSTANCE_ARN.exec(arn) ?? [];
  const [, roleAccount, role = ""] = ROLE_ARN.exec(String(claims.sub)) ?? [];
  if (account === undefined || account !== roleAccount)
    return invalid("the token is not that of an EC2 instance's role");
  return ok(
    attested(awsId(account, instance), {
      account: [account],
      role: [role],
      instance: [instance],
      region: [region],
      vpc: valuesOf(session, "ec2_instance_source_vpc"),
    }),
  );
}
