services:
  wordpress:
    x-meshswarm:
      http: {host: wordpress.example.org, port: 80, tls: self-signed}
