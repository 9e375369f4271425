apiVersion: v2
name: quorate
description: A replicated gRPC service, with quorate's supervisors, routers and sidecars
version: 0.1.6
appVersion: 0.1.6
kubeVersion: ">=1.25.0-0"
