# For Kubernetes, not for meshctl: the least rights that a Kubernetes source needs. Repeat the RoleBinding for each namespace.
apiVersion: v1
kind: ServiceAccount
metadata: { name: ironmesh, namespace: default }
---
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  name: ironmesh
  namespace: default
  annotations: { kubernetes.io/service-account.name: ironmesh }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: ironmesh }
rules:
  - { apiGroups: [""], resources: [services], verbs: [list, watch] }
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: ironmesh, namespace: orders }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ironmesh }
subjects: [{ kind: ServiceAccount, name: ironmesh, namespace: default }]
