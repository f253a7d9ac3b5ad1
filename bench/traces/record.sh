#!/usr/bin/env bash
# record.sh FILE: records a trace of varve-etcd under a real kube-apiserver, in about two minutes.
# kubernetes.trace is from Kubernetes 1.34.
#
# Needs varve-etcd, kube-apiserver, kube-controller-manager, kubectl and openssl in PATH, and the ports
# 23790, 23800 and 26443. There is no kubelet: the controllers create and delete pods that never run, and
# this script renews the leases of 200 nodes.
set -euo pipefail
trace=$(realpath -m "$1")
work=$(mktemp -d)
pids=()
trap 'for pid in "${pids[@]}"; do kill "$pid"; wait "$pid" || true; done; rm -rf "$work"' EXIT
cd "$work"

# start COMMAND...: runs it until the end of the script, which stops the newest first.
start() {
  "$@" >"$1.log" 2>&1 &
  pids=($! "${pids[@]}")
}

openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out certificate.pem -subj /CN=trace \
  -addext subjectAltName=IP:127.0.0.1 2>/dev/null
token=$(openssl rand -hex 16)
echo "$token,admin,1,system:masters" >users.csv
export KUBECONFIG=$work/kubeconfig
{
  kubectl config set-cluster here --server https://127.0.0.1:26443 --certificate-authority certificate.pem
  kubectl config set-credentials admin --token "$token"
  kubectl config set-context here --cluster here --user admin
  kubectl config use-context here
} >/dev/null

start varve-etcd --engine-trace "$trace" --listen-client-urls http://127.0.0.1:23790 \
  --advertise-client-urls http://127.0.0.1:23790 --listen-peer-urls http://127.0.0.1:23800
start kube-apiserver --etcd-servers http://127.0.0.1:23790 --etcd-compaction-interval 20s --event-ttl 30s \
  --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port 26443 --endpoint-reconciler-type none \
  --tls-cert-file certificate.pem --tls-private-key-file key.pem --token-auth-file users.csv \
  --service-account-key-file key.pem --service-account-signing-key-file key.pem \
  --service-account-issuer https://127.0.0.1:26443 --service-cluster-ip-range 10.0.0.0/24
for _ in {1..60}; do kubectl get --raw /readyz &>/dev/null && break || sleep 1; done
start kube-controller-manager --kubeconfig kubeconfig --secure-port 0 --kube-api-qps 200 --kube-api-burst 300 \
  --service-account-private-key-file key.pem --root-ca-file certificate.pem

renew_leases() {
  local now
  now=$(date -u +%FT%T.%6NZ)
  for node in {1..200}; do
    echo "{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: node-$node},"
    echo " spec: {holderIdentity: node-$node, leaseDurationSeconds: 40, renewTime: '$now'}}"
    echo ---
  done | sed 1i--- | kubectl apply --server-side -n kube-node-lease -f -
}

# Each round creates ten deployments, gives those of the round before a new image, and deletes older ones.
for round in {1..8}; do
  kubectl create namespace "team-$round"
  for app in {1..10}; do
    kubectl create deployment "app-$app" -n "team-$round" --image app:1 --replicas 20
  done
  if ((round > 1)); then kubectl set image deployment --all -n "team-$((round - 1))" app=app:2; fi
  if ((round > 4)); then kubectl delete namespace "team-$((round - 4))" --wait=false; fi
  renew_leases
  kubectl get pods --all-namespaces
  sleep 8
done >/dev/null
