# Written by k3sup-rs for `cluster_audit`. No rule records the body of a request, so the log has no Secret's content.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
  # A shell in a pod may start as a read.
  - level: Metadata
    resources: [{group: "", resources: [pods/exec, pods/attach, pods/portforward]}]
  - level: Metadata
    userGroups: ["system:serviceaccounts:k3sup-users"]
    resources: [{group: "", resources: [secrets]}]
  # Kubernetes and the applications read Secrets all the time.
  - level: None
    verbs: [get, list, watch]
    userGroups: ["system:nodes", "system:serviceaccounts"]
  - level: None
    verbs: [get, list, watch]
    users: ["system:apiserver", "system:kube-controller-manager", "system:k3s-controller", "system:k3s-supervisor"]
  - level: Metadata
    resources: [{group: "", resources: [secrets]}]
  - level: None
    verbs: [get, list, watch, head]
  - level: Metadata
    userGroups: ["system:serviceaccounts:k3sup-users"]
  # Heartbeats and reports would fill the log within days.
  - level: None
    resources:
      - {group: "", resources: [events, "nodes/status", "pods/status"]}
      - {group: events.k8s.io}
      - {group: coordination.k8s.io}
      - {group: authentication.k8s.io}
      - {group: authorization.k8s.io}
  - level: Metadata
