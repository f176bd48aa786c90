// The metadata services of Compute Engine and EC2 (IMDSv2), on loopback. No emulator of either
// installs, so this follows the clouds' documentation.

import { createServer } from "node:http";
import type { AddressInfo } from "node:net";

export interface Instance {
  /** Returns Compute Engine's identity token. */
  idToken?(audience: string): Promise<string>;
  readonly credentials?: {
    readonly AccessKeyId: string;
    readonly SecretAccessKey: string;
    readonly Token: string;
  };
}

const SESSION = "an-imds-session";
const ROLES = "/latest/meta-data/iam/security-credentials/";

type Headers = Record<string, unknown>;

function googleAnswer({ idToken }: Instance, { pathname, searchParams }: URL, headers: Headers) {
  const isValid =
    pathname === "/computeMetadata/v1/instance/service-accounts/default/identity" &&
    headers["metadata-flavor"] === "Google" &&
    searchParams.get("format") === "full";
  return isValid ? idToken?.(searchParams.get("audience") ?? "") : undefined;
}

function awsAnswer({ credentials }: Instance, method: string, path: string, headers: Headers) {
  if (credentials === undefined) return undefined;
  if (`${method} ${path}` === "PUT /latest/api/token")
    return headers["x-aws-ec2-metadata-token-ttl-seconds"] ? SESSION : undefined;
  if (headers["x-aws-ec2-metadata-token"] !== SESSION) return undefined;
  return {
    [ROLES]: "profile",
    [`${ROLES}profile`]: JSON.stringify(credentials),
    "/latest/meta-data/placement/region": "eu-west-1",
  }[path];
}

/** `env` points a host to it. */
export async function startMetadata(instance: Instance) {
  const server = createServer(async ({ method = "", url = "", headers }, response) => {
    const body =
      (await googleAnswer(instance, new URL(url, "http://127.0.0.1"), headers)) ??
      awsAnswer(instance, method, url, headers);
    response.writeHead(body === undefined ? 404 : 200).end(body);
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const host = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  return {
    env: { GCE_METADATA_HOST: host, AWS_EC2_METADATA_SERVICE_ENDPOINT: `http://${host}` },
    [Symbol.dispose]: () => void server.close(),
  };
}

/** The claims that Google adds with `format=full`. */
export const googleClaims = (instance: number, project = "shop") => ({
  google: {
    compute_engine: {
      project_id: project,
      project_number: 4711,
      zone: "europe-west1-b",
      instance_id: `15298666223293${instance}`,
      instance_name: `vm-${instance}`,
    },
  },
});
