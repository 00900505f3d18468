//! Realms against real servers: slapd, Samba's Active Directory and the package oidc-provider.
//! A comment such as `gitea#4402` names the public bug report that a step recreates.

mod active_directory;
mod browser;
mod directory;
mod ldap;
mod leaving;
mod oidc;
mod privileges;
mod products;
mod provider;
mod reports;
mod site;
