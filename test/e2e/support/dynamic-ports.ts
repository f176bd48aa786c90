// Resources for the tests of `dynamicPorts`.

/** A workload on a and b, under STRICT and an allow-list of its own account. Ends in the list's rules. */
export const clusterResources = (name: string, uid: number, ports: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name}, labels: { app: ${name} } }
spec: { hosts: [a, b], serviceAccount: ${name}, process: { uid: ${uid} }, dynamicPorts: ${ports} }
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: ${name} }
spec: { selector: { matchLabels: { app: ${name} } }, mtls: { mode: STRICT } }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: ${name} }
spec:
  selector: { matchLabels: { app: ${name} } }
  rules:
    - from: [{ source: { serviceAccounts: [${name}] } }]
`;
