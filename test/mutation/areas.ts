// The security code that `npm run test:mutation` mutates, and the unit tests that must notice. All
// paths are globs.
export interface Area {
  readonly sources: readonly string[];
  readonly tests: readonly string[];
}

export const AREAS: Readonly<Record<string, Area>> = {
  attestation: {
    sources: [
      "agent/workload-api/attestor.ts",
      "agent/policy/lookup/container-networks.ts",
      "registry/http/host-of.ts",
    ],
    tests: [
      "agent/workload-api/attestor.test.ts",
      "agent/policy/lookup/container-networks.test.ts",
      "registry/http/host-of.test.ts",
    ],
  },
  certificates: {
    sources: [
      "agent/pki/{certificate-cache,certification-path,name-constraints,verify-chain}.ts",
      "agent/io/trust-anchor.ts",
      "agent/os/tls/{mesh-certificate,chain-expiry}.ts",
    ],
    tests: [
      "agent/pki/*.test.ts",
      "agent/io/trust-anchor.test.ts",
      "agent/os/tls/mesh-*.test.ts",
      "registry/ca/issuer.test.ts",
      "registry/tests/shared-root.test.ts",
    ],
  },
  roles: {
    sources: [
      "agent/api/operator/roles.ts",
      "registry/auth/{escalation-check,operator-token,workload-rules,writer-rules}.ts",
      "registry/http/{require-operator,route-roles}.ts",
    ],
    tests: [
      "registry/auth/*.test.ts",
      "registry/http/require-operator.test.ts",
      "registry/tests/queued-commits.test.ts",
      "registry/tests/{operators,roles}.test.ts",
    ],
  },
  revocation: {
    sources: [
      "agent/contracts/certificates/revoked-serials.ts",
      "agent/pki/revocation-list.ts",
      "agent/control/state/host-revocations.ts",
      "registry/ca/membership-serial.ts",
      "registry/revocation/{ended-identities,revocation-changes,revocation-controller}.ts",
    ],
    tests: ["{agent,registry}/**/revocation*.test.ts"],
  },
  authorization: {
    sources: [
      "agent/policy/authz/{authorize,clauses,client-address,identity-parts,partial-call,patterns}.ts",
      "agent/policy/policy-scope.ts",
      "agent/policy/compile/workloads/authorization.ts",
      "agent/proxy/filters/{peer-authn,rbac}.ts",
    ],
    tests: [
      "agent/policy/authz/*.test.ts",
      "agent/policy/policy-scope.test.ts",
      "test/decisions/decisions.test.ts",
      "registry/replay/tests/connections.test.ts",
      "agent/policy/{end-user,explain/explain,compile/workloads/authorization}.test.ts",
      "agent/proxy/filters/peer-authn.test.ts",
      "agent/proxy/filters/tests/{decisions,http-policy,policy-log}.test.ts",
      "agent/proxy/{gateway/tests/policies,inbound/tests/policy-targets,tests/open-connections}.test.ts",
    ],
  },
};
