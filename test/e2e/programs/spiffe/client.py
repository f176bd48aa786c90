"""Makes all five calls of the Workload API with py-spiffe, which uses gRPC's C core."""
from spiffe import JwtSvid, WorkloadApiClient

with WorkloadApiClient() as client:
    identity = client.fetch_x509_svid().spiffe_id
    assert client.fetch_x509_bundles().get_bundle_for_trust_domain(identity.trust_domain).x509_authorities
    print(identity)
    token = client.fetch_jwt_svid({"vault"}).token
    bundle = client.fetch_jwt_bundles().get_bundle_for_trust_domain(identity.trust_domain)
    print(JwtSvid.parse_and_validate(token, bundle, {"vault"}).spiffe_id)
    print(client.validate_jwt_svid(token, "vault").spiffe_id)
