# Accepts the identities that the cluster's istiod issues in the namespace "storefront".
apiVersion: ironmesh.dev/v1
kind: KubernetesCluster
metadata: { name: prod, namespace: istio-system }
spec:
  trustedNamespaces: [storefront]
