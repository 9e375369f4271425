apiVersion: v2
name: quorate
description: A replicated gRPC service, with quorate's supervisors, routers and sidecars
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.25.0-0"
