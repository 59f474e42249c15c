# shellcheck shell=bash
# The chart on a Kubernetes of one node, with containerd, kube-proxy, CoreDNS and local volumes.
source tests/packages/guest/image.bash

chart=server/packaging/helm/holdfast
place=/payload/kubernetes node=192.0.2.1
export KUBECONFIG=$place/config
mkdir -p $place /etc/cni/net.d

# Under emulation a program can miss its own deadlines at the start.
start() { systemd-run --quiet --unit "$1" -p Restart=always -p RestartSec=5 --setenv GOGC=400 "/payload/bin/$1" "${@:2}"; }

start_runtime() {
    import_image pause /usr/bin/true
    docker tag holdfast holdfast:first
    docker tag holdfast holdfast:second
    docker save --output $place/images pause holdfast:{first,second}
    systemctl stop docker.socket docker
    iptables --policy FORWARD ACCEPT
    modprobe br_netfilter
    ip link add lan up type bridge
    ip address add $node/24 dev lan
    ip route add default dev lan
    cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:latest"
cni = {bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/net.d"}
END
    cat >/etc/cni/net.d/pods.conf <<END
{"cniVersion": "1.0.0", "name": "pods", "type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
 "ipam": {"type": "host-local", "subnet": "10.88.0.0/24"}}
END
    systemctl restart containerd
    ctr --namespace k8s.io images import $place/images
}

start_kubernetes() {
    openssl ecparam -genkey -name prime256v1 -noout -out $place/accounts.key
    echo token,admin,admin,system:masters >$place/tokens
    cat >"$KUBECONFIG" <<END
current-context: guest
clusters: [{name: guest, cluster: {server: "https://$node:6443", certificate-authority: $place/apiserver.crt}}]
users: [{name: admin, user: {token: token}}]
contexts: [{name: guest, context: {cluster: guest, user: admin}}]
END
    cat >$place/kubelet <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
clusterDNS: [$node]
clusterDomain: cluster.local
END
    printf 'cluster.local {\n kubernetes {\n kubeconfig %s guest\n }\n}\n' "$KUBECONFIG" >$place/Corefile
    start etcd --data-dir $place/etcd --unsafe-no-fsync
    start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $node --cert-dir $place \
        --token-auth-file $place/tokens --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/24 \
        --service-account-issuer guest --service-account-{,signing-}key-file=$place/accounts.key
    eventually curl -sSf --cacert $place/apiserver.crt --oauth2-bearer token https://$node:6443/readyz
    start kube-controller-manager --kubeconfig "$KUBECONFIG" --secure-port 0 --leader-elect=false \
        --use-service-account-credentials --node-monitor-grace-period 10m \
        --controllers statefulset,disruption,serviceaccount,endpointslice,persistentvolume-binder,nodelifecycle
    start kube-scheduler --kubeconfig "$KUBECONFIG" --secure-port 0 --leader-elect=false
    start kubelet --kubeconfig "$KUBECONFIG" --config $place/kubelet --node-ip $node
    start kube-proxy --kubeconfig "$KUBECONFIG" --conntrack-max-per-core 0
    start coredns -conf $place/Corefile
    eventually kubectl wait --for condition=Ready node/guest
}

volumes() {
    for number in 0 1 2; do
        mkdir $place/volume-$number
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  capacity: {storage: 20Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $place/volume-$number}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
END
    done
}

field() { kubectl get "$1" --output "jsonpath={$2}"; }

# Waits until all pods are ready, and reads from each.
all_have() {
    kubectl rollout status statefulset/holdfast --timeout 30m
    for number in 0 1 2; do
        eventually kubectl wait --for condition=Ready pod/holdfast-$number
        eventually answers "$1" redis-cli -h "$(field pod/holdfast-$number .status.podIP)" GET greeting
    done
}

say "starting Kubernetes"
start_runtime
start_kubernetes
volumes | kubectl create --validate=false --filename -

say "installing the chart"
values=(--set "spread.machines=preferred,resources.requests.cpu=200m,resources.requests.memory=256Mi")
helm install holdfast $chart "${values[@]}" --set image.tag=first
REDISCLI_AUTH=$(field secret/holdfast .data.password | base64 -d)
export REDISCLI_AUTH
through_service=(timeout 20 redis-cli -h "$(field service/holdfast .spec.clusterIP)")
eventually answers OK "${through_service[@]}" SET greeting hello
all_have hello

say "deleting a pod"
kubectl delete pod holdfast-0
eventually answers OK "${through_service[@]}" SET greeting again
all_have again

say "upgrading the image's tag and the configuration"
helm upgrade holdfast $chart "${values[@]}" --set image.tag=second,config.slowlog-max-len=77
all_have again
answers "holdfast:second holdfast:second holdfast:second" field pods '.items[*].spec.containers[0].image'
eventually answers $'slowlog-max-len\n77' "${through_service[@]}" CONFIG GET slowlog-max-len
kubectl get pods
