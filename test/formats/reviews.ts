// The incompatible changes since the previous release, each with its reason. A failure of
// formats.test.ts names the paths. docs/development/formats.md has examples. A release empties the list.
import type { Review } from "./record/incompatibilities.ts";

const ROLLOUT_STATUS = ["phase", "reason", "sinceMs", "step", "weight"];

export const REVIEWS: readonly Review[] = [
  {
    paths: ["resource(PolicyTest).cases[].assume?"],
    olderPeer:
      "It is in NEW_FIELDS, so it needs this release on every server. No host receives it.",
  },
  {
    paths: ["resource(Delegation)"],
    olderPeer:
      "It is in NEW_FIELDS, so it needs this release on every server. No host receives it.",
  },
  {
    paths: ["api(POST /v1/adoption/steps)(body).others?"],
    olderPeer:
      "The CLI sends it only to a server that announces `waveStepsMax`, which is 1 beside a server of 0.1.0.",
  },
  {
    paths: ["api(GET /v1/port-forward/endpoints)(query).endpoint?"],
    olderPeer:
      "The CLI sends it only with --endpoint. A server of 0.1.0 then refuses the query, so no other endpoint is used.",
  },
  {
    paths: ["server-query(history)"],
    olderPeer: "A server of 0.1.0 answers 404, and rates are then averages over the whole window.",
  },
  {
    paths: [
      "resource(HealthCheck).probe",
      "resource(Workload).probe?",
      "resource(Workload).services?[].probe?",
      "resource(WorkloadGroup).probe?",
      "session(staged change).probes?[].spec",
      "session(unit)(is=step).steps[].probes?[].spec",
    ].map((probe) => `${probe}.httpGet?.expectedStatuses?`),
    olderPeer:
      "It is in NEW_FIELDS, so a resource with it needs this release on every server and on its hosts.",
  },
  {
    paths: [
      "resource(RequestAuthentication).jwtRules?[].presence?",
      "resource(HTTPRoute).rules?[].filters?[].externalAuth?",
      "resource(HTTPRoute).rules?[].filters?[].type",
      "resource(Gateway).servers[].tls?.alpnProtocols?",
      "resource(Sidecar).ingress?[].tls?.alpnProtocols?",
      "resource(DestinationRule).trafficPolicy?.portLevelSettings?[].retryBudget?",
      "resource(DestinationRule).subsets?[].trafficPolicy?.portLevelSettings?[].retryBudget?",
      "resource(UDPRoute)",
    ],
    olderPeer:
      "They are in NEW_FIELDS, so they need this release on every server. An agent of 0.1.0 gets a fail-closed form.",
  },
  {
    paths: ["session(to agent)(type=welcome)"],
    olderPeer: "A server sends it only if the agent's hello has the feature `welcome`.",
  },
  {
    paths: ["store(tables)(requirements)", "consul(head).format"],
    olderPeer:
      "An upgraded store has no such row, and keeps format 2, until the upgrade is finalized or a resource uses a new field. Then 0.1.0 must refuse the store.",
  },
  {
    paths: ["store(tables)(machines)", "store(tables)(challenges)"],
    olderPeer: "Only joins by a rule write such rows, and a rule needs a finalized upgrade.",
  },
  {
    paths: ["session(queries).exchange", "session(to server)(type=reply)(name=exchange)"],
    reason:
      "A server sends the query only if the agent's hello names it, and an agent only replies.",
    changelog: "prove each other's further addresses",
  },
  {
    paths: ["api(POST /v1/apply)(body).delete?"],
    reason: "A server of 0.1.0 refuses a longer list with its usual error, and stores nothing.",
    changelog: "An apply holds up to 50,000 documents",
  },
  {
    paths: ["host-request(restore evidence).bodies?", "host-request(restore evidence).units?"],
    reason: "A version has more than 25,000 units only once no server of 0.1.0 is connected.",
    changelog: "100,000 units of configuration",
  },
  {
    paths: ["", " install", " migrate", " restore", " rotate-secret"].map(
      (name) => `command(meshctl server${name}).--certificate-lifetime?`,
    ),
    reason: "With the old default, a server that was down for a weekend ended all mTLS.",
    changelog: "Certificates last 7 days",
  },
  {
    paths: ["firewall(names)(ironmesh_probes)"],
    olderPeer: "The check before an upgrade creates the table, and deletes it before it ends.",
  },
  {
    paths: [
      "session(unit)(is=tasks).taskHost.ports?",
      "session(unit)(is=tasks).taskHost.selected?",
    ],
    olderPeer:
      "An agent of 0.1.0 reads a unit with JSON.parse(), and uses only the fields that it knows.",
  },
  {
    paths: [
      "session(staged change).pools?",
      "session(staged change).scope?.callers?",
      "session(unit)(is=step).steps[].pools?",
      "session(unit)(is=step).steps[].scope?.callers?",
    ],
    olderPeer:
      "An agent of 0.1.0 reads a unit with JSON.parse(), and uses only the fields that it knows.",
  },
  {
    paths: ["session(to server)(type=stage).pools?", "server-query(stage)(reply)[].pools?"],
    olderPeer:
      "An agent sends it only while its server's unit has `pools`. A server omits it for one whose query names no release.",
  },
  {
    paths: ["session(queries).calls?", "session(recorded calls).groups[].connection.isBypass?"],
    olderPeer:
      "An agent of 0.1.0 ignores the query's body. A later one adds such calls only if the body asks for them, and its own server has sent a welcome.",
  },
  {
    paths: [
      "server-query(host-traffic)(reply)[].waitSeconds?",
      "session(to server)(type=reply)(name=apps).result?[].recentCalls?[].waitSeconds?",
    ],
    olderPeer: "These two schemas of 0.1.0 drop unknown fields.",
  },
  {
    paths: [
      "session(to server)(type=edges).edges[].faults?",
      "session(to server)(type=edges).breakdown?[].faults?",
      "session(to server)(type=warnings).warnings[].peers?",
    ],
    olderPeer: "An agent sends them only after its server's welcome. A breakdown has no faults.",
  },
  {
    paths: [
      "server-query(hosts)(reply).hosts[].status.warnings?[].peers?",
      "server-query(traffic)(reply).edges[].faults?",
      "server-query(statuses)(reply).hosts[].status.warnings?[].peers?",
    ],
    olderPeer: "A server omits them for one whose query names no release.",
  },
  {
    paths: ["session(to server)(type=reply)(name=probes)"],
    olderPeer: "It replies to a query that 0.1.0 never sends.",
  },
  {
    paths: [
      "resource(TrustDomain)",
      "session(unit)(is=mesh).mesh.partnerGateways?",
      ...[...ROLLOUT_STATUS, "id", "imported", "roots", "rootsSinceMs"].map(
        (field) => `session(unit)(is=resource).resource.status?.${field}?`,
      ),
    ],
    olderPeer:
      "The kind is in NEW_FIELDS, so it needs this release on every server. An agent of 0.1.0 ignores the kind and the field, and trusts no partner.",
  },
  {
    paths: [
      "session(receipt).host.step?.put[]",
      "session(unit)(is=resource).resource",
      "store(rows)(hosts).step?.put[]",
      "store(rows)(resources).document",
      "store(rows)(staged).put[]",
      "store(undo)[0]",
      "store(undo)[1]",
    ]
      .flatMap((document) => ROLLOUT_STATUS.map((field) => `${document}.status?.${field}`))
      .concat("api(ResourceDocument).status?"),
    reason:
      "A Rollout's status is unchanged. Only a TrustDomain, which is new, has the other form.",
    changelog: "the kind TrustDomain",
  },
];
