#!/bin/sh
# Records demo.svg from a real run. It needs k3sup-rs, kubectl, curl and termtosvg (PyPI) in PATH.
#
#     record.sh API_VIP POWER_OFF [IMAGE]
#
# Run it beside an inventory with three empty servers, `api_vip` and `manifests: [web.yaml]`; it writes web.yaml.
# KUBECONFIG must name the file that `up` stores. `POWER_OFF HOST` cuts the power of a host. IMAGE is BusyBox.
set -eu

# Prints a command behind a prompt, runs it, and leaves time to read its output.
show() {
  printf '$ %s\n' "$1"
  sleep 1
  eval "$1"
  sleep 3
}

if [ "$1" = --play ]; then
  url=http://$2:30080
  show 'k3sup-rs up'
  clear
  show 'kubectl get nodes'
  holder=$(curl --silent "$url" | cut -d ' ' -f 3)
  (sleep 4.5 && echo "        (the power of $holder is cut)" && "$3" "$holder") &
  show "for i in \$(seq 10); do curl $url; sleep 1; done"
  exit
fi

# Each server answers the requests that reach it, so the answers name the holder of the virtual IP.
cat >web.yaml <<EOF
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: web
          image: ${3:-busybox:1.37}
          command: [sh, -c, 'mkdir /www; echo "Hello from \$NODE" >/www/index.html; exec httpd -f -h /www']
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          readinessProbe: {tcpSocket: {port: 80}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, externalTrafficPolicy: Local, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}
EOF
termtosvg "$(dirname "$0")/demo.svg" --command "sh $0 --play $1 $2" --screen-geometry 112x32 \
  --template gjm8 --min-frame-duration 400 --max-frame-duration 3000 --loop-delay 3000
