//! Writes implementations of `StableHash`.

use proc_macro::TokenStream;
use quote::{ToTokens, format_ident, quote};
use syn::{Data, DeriveInput, Fields};

use crate::attribute;

pub fn derive(DeriveInput { ident: name, generics, data, .. }: DeriveInput) -> TokenStream {
    let arms: Vec<_> = match &data {
        Data::Struct(it) => vec![arm(quote!(Self), None, &it.fields)],
        Data::Enum(it) => {
            let variants = (0_u64..).zip(&it.variants).map(|(place, variant)| {
                assert!(variant.discriminant.is_none(), "variants are hashed by their place, not by a number");
                let name = &variant.ident;
                arm(quote!(Self::#name), (it.variants.len() > 1).then_some(place), &variant.fields)
            });
            variants.collect()
        }
        Data::Union(_) => panic!("a union cannot be hashed"),
    };
    let (parameters, arguments, bounds) = generics.split_for_impl();
    let implementation = quote! {
        impl #parameters crate::model::digest::StableHash for #name #arguments #bounds {
            fn feed(&self, stream: &mut crate::model::digest::Stream) {
                match self { #(#arms)* }
            }
        }
    };
    implementation.into()
}

fn arm<P: ToTokens>(path: P, place: Option<u64>, fields: &Fields) -> impl ToTokens + use<P> {
    let (members, place) = (fields.members(), place.into_iter());
    let values: Vec<_> = (0..fields.len()).map(|number| format_ident!("field_{number}")).collect();
    let feeds = fields.iter().zip(&values).map(|(field, value)| {
        if let Some(added) = attribute(&field.attrs, "added") {
            let number: syn::LitInt = added.parse_args().expect("`added` takes the number of the field");
            quote!(crate::model::digest::added(#number, #value, stream);)
        } else if let Some(hashed_by) = attribute(&field.attrs, "hashed_by") {
            let function: syn::Path = hashed_by.parse_args().expect("`hashed_by` takes a function");
            quote!(#function(#value, stream);)
        } else {
            quote!(crate::model::digest::StableHash::feed(#value, stream);)
        }
    });
    quote! {
        #path { #(#members: #values),* } => {
            #(crate::model::digest::StableHash::feed(&#place, stream);)*
            #(#feeds)*
        }
    }
}
