#!/bin/bash
# Usage: KUBECONFIG=NEW_FILE start.sh
#
# Starts a Kubernetes control plane on loopback, and pods.py in place of a kubelet. Run it under
# with-podman.sh, which ends these processes. The default namespace admits only restricted pods.
set -euo pipefail
: "${PODMAN_STATE:?run this under with-podman.sh}" "${KUBECONFIG:?}"
here=$(dirname "$(realpath "$0")")
cd "$(mktemp -dp /run)"

token=$(openssl rand -hex 16)
echo "$token,admin,admin,system:masters" >tokens
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kubernetes -keyout key -out crt \
    -addext subjectAltName=IP:127.0.0.1 2>/dev/null
kubectl config set-cluster test --server https://127.0.0.1:6443 --certificate-authority "$PWD/crt"
kubectl config set-credentials test --token "$token"
kubectl config set-context test --cluster test --user test
kubectl config use-context test

etcd &>etcd.log &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 \
    --advertise-address 127.0.0.1 --endpoint-reconciler-type none --token-auth-file tokens \
    --tls-cert-file crt --tls-private-key-file key --service-cluster-ip-range 10.96.0.0/24 \
    --service-account-key-file key --service-account-signing-key-file key \
    --service-account-issuer test &>apiserver.log &
until kubectl label namespace default pod-security.kubernetes.io/enforce=restricted 2>/dev/null; do
    kill -0 $! || { tail ./*.log; exit 1; }
    sleep 1
done
kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
    --controllers statefulset,disruption,serviceaccount &>controllers.log &
podman network create --subnet 10.244.0.0/16 pods
python3 "$here/pods.py" "$PODMAN_STATE/volumes" &
