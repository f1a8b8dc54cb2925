services:
  server:
    x-meshswarm:
      http: {host: gitea.example.org, port: 3000, tls: self-signed}
